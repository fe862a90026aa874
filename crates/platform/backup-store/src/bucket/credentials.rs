//! Finds the endpoint, the region and the credentials: in the config, in a file, or in the variables `AWS_*`.
//!
//! The library gets only the values that are chosen here. With none, it would ask the cloud's metadata service.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use bifrust_text::text_file::{decode_text, read_small};
use hyper::header::HeaderValue;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::S3Config;
use crate::error::Error;

/// Returns the value of an environment variable.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The values of a file by the names of their variables, such as `AWS_REGION` for `region`.
type Profile = HashMap<String, String>;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";

const NONE: &str = "there are no credentials for S3; set backup.credentials_file, or AWS_ACCESS_KEY_ID and \
                    AWS_SECRET_ACCESS_KEY, or backup.metadata_service for the role of this machine or container";

/// For profiles that get their keys from a login, a role or a program.
const ONLY_KEYS: &str = "; ~/.aws/config is not read, so use `aws configure export-credentials --format env` for its profiles";

const CONTAINER_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";

/// The library takes a container's token only from a file, and without one it would ask the service of EC2 instead. So
/// it gets this empty file, and the connector puts the token into the request.
pub(super) const NO_TOKEN_FILE: &str = "/dev/null";

const WEB_IDENTITY: [(&str, Key); 3] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
];

/// Where the metadata service is, on ECS, with EKS Pod Identity, and on EC2.
const METADATA: [(&str, Key); 4] = [
    (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        Key::ContainerCredentialsRelativeUri,
    ),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        Key::ContainerCredentialsFullUri,
    ),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        Key::ContainerAuthorizationTokenFile,
    ),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

/// The token for `AWS_CONTAINER_CREDENTIALS_FULL_URI`, unless a file has it.
pub(super) fn container_token(variables: Variables<'_>) -> Result<Option<HeaderValue>, Error> {
    let token = variables(CONTAINER_TOKEN).filter(|it| !it.trim().is_empty());
    let token = token.map(|it| HeaderValue::from_str(it.trim())).transpose();
    token.map_err(|_| {
        Error::config(format!(
            "{CONTAINER_TOKEN} has a line break or a control character"
        ))
    })
}

pub(super) fn builder(
    bucket: &str,
    config: &S3Config,
    variables: Variables<'_>,
) -> Result<AmazonS3Builder, Error> {
    let variable =
        |name: &str| Some(variables(name)?.trim().to_owned()).filter(|it| !it.is_empty());
    let has_web_identity = WEB_IDENTITY[..2]
        .iter()
        .all(|(name, _)| variable(name).is_some());
    let usual_file = || {
        let in_home = || {
            Some(Path::new(&variable("HOME")?).join(".aws/credentials")).filter(|it| it.exists())
        };
        let file = variable("AWS_SHARED_CREDENTIALS_FILE")
            .map(PathBuf::from)
            .or_else(in_home);
        file.filter(|_| {
            variable(KEY_ID).is_none() && !has_web_identity && !config.uses_metadata_service
        })
    };
    let profile_name = variable("AWS_PROFILE");
    let file = config.credentials_file.clone().or_else(usual_file);
    let profile = file
        .map(|path| read(&path, profile_name.as_deref()))
        .transpose()?;
    let setting = |names: &[&str]| {
        let in_file = names
            .iter()
            .find_map(|name| profile.as_ref()?.get(*name).cloned());
        in_file.or_else(|| names.iter().find_map(|name| variable(name)))
    };

    let mut builder = AmazonS3Builder::new();
    if let Some(region) = config
        .region
        .clone()
        .or_else(|| setting(&["AWS_REGION", "AWS_DEFAULT_REGION"]))
    {
        if !region
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        {
            return Err(Error::config(
                "the region is not a name such as eu-central-1",
            ));
        }
        builder = builder.with_region(region);
    }
    let endpoint = || setting(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
    let endpoint = config.endpoint.clone().or_else(endpoint);
    if let Some(endpoint) = endpoint {
        let host_of = config.has_bucket_in_host.then_some(bucket);
        builder = builder.with_endpoint(checked_url(&endpoint, host_of)?);
    }
    builder = builder.with_virtual_hosted_style_request(config.has_bucket_in_host);

    // The parts of one credential never come from two places.
    let secret = |name: &str| {
        profile
            .as_ref()
            .map_or_else(|| variable(name), |it| it.get(name).cloned())
    };
    let [id, key, token] = [KEY_ID, "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(secret);
    let pass_on = |builder: AmazonS3Builder, (name, key): &(&str, Key)| match variable(name) {
        Some(value) => builder.with_config(*key, value.trim_end_matches('/')),
        None => builder,
    };
    // The library reads these files whole.
    let check_file = |name: &str| {
        let read = variable(name).map(|path| File::open(path).and_then(read_small));
        (read.transpose()).map_err(|error| Error::config(format!("{name}: {error}")))
    };
    match (id, key) {
        (Some(id), Some(key)) => {
            let fits_header = |text: &String| text.bytes().all(|it| it.is_ascii_graphic());
            if !fits_header(&id) || !token.iter().all(fits_header) {
                return Err(Error::config(
                    "the key's id or the session token has a space or a character beyond ASCII",
                ));
            }
            let builder = builder.with_access_key_id(id).with_secret_access_key(key);
            Ok(token.into_iter().fold(builder, AmazonS3Builder::with_token))
        }
        (None, None) if profile.is_none() && has_web_identity => {
            if let Some(endpoint) = setting(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]) {
                builder = builder.with_config(Key::StsEndpoint, checked_url(&endpoint, None)?);
            }
            check_file(WEB_IDENTITY[0].0)?;
            Ok(WEB_IDENTITY.iter().fold(builder, pass_on))
        }
        (None, None) if profile.is_none() && config.uses_metadata_service => {
            check_file(METADATA[2].0)?;
            let builder = builder.with_config(Key::ContainerAuthorizationTokenFile, NO_TOKEN_FILE);
            Ok(METADATA.iter().fold(builder, pass_on))
        }
        (None, None) => Err(Error::config(match profile_name {
            Some(name) => format!(
                "{NONE}; AWS_PROFILE names [{name}], but there is no ~/.aws/credentials{ONLY_KEYS}"
            ),
            None => NONE.to_owned(),
        })),
        _ => Err(Error::config(
            "the credentials need both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )),
    }
}

impl S3Config {
    /// Checks the values without reading a file or sending a request.
    pub fn check(&self) -> Result<(), Error> {
        let host_of = self.has_bucket_in_host.then_some("bucket");
        let url = (self.endpoint.as_deref()).map(|it| checked_url(it, host_of));
        url.transpose().map(drop)
    }
}

/// The URL of a server, or of the host of this bucket on it.
fn checked_url(text: &str, host_of: Option<&str>) -> Result<String, Error> {
    let is_plain = |url: &url::Url| {
        let has_login = !url.username().is_empty() || url.password().is_some();
        matches!(url.scheme(), "http" | "https")
            && !has_login
            && url.query().is_none()
            && url.fragment().is_none()
    };
    let mut url = url::Url::parse(text).ok().filter(is_plain).ok_or_else(|| {
        Error::config("the endpoint is not a URL such as https://s3.example.com:9000")
    })?;
    if let Some(bucket) = host_of {
        let host = url.domain().map(|domain| format!("{bucket}.{domain}"));
        if host.is_none_or(|host| url.set_host(Some(&host)).is_err()) {
            return Err(Error::config(
                "backup.bucket_in_host needs an endpoint with a host name, not an address",
            ));
        }
        return Ok(url.as_str().trim_end_matches('/').to_owned());
    }
    Ok(url.into())
}

/// Reads one profile of a file like `~/.aws/credentials`. Lines before the first profile count for all, so that a file
/// with `NAME=value` lines for a shell works too.
fn read(path: &Path, named: Option<&str>) -> Result<Profile, Error> {
    let wanted = named.unwrap_or("default");
    let failed = |why: &dyn std::fmt::Display| Error::config(format!("{}: {why}", path.display()));
    let bytes = File::open(path)
        .and_then(read_small)
        .map_err(|error| failed(&error))?;
    let text = decode_text(bytes).map_err(|error| failed(&error))?;
    let (mut profile, mut is_wanted) = (Profile::new(), true);
    for line in text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', ';']))
    {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_wanted = name.trim().trim_start_matches("profile ") == wanted;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_wanted) {
            let name = name
                .trim_start_matches("export ")
                .trim()
                .to_ascii_uppercase();
            let value = value
                .split_whitespace()
                .next()
                .unwrap_or_default()
                .trim_matches(['"', '\'']);
            if !value.is_empty() {
                profile.insert(
                    format!("AWS_{}", name.trim_start_matches("AWS_")),
                    value.to_owned(),
                );
            }
        }
    }
    if !profile.contains_key(KEY_ID) {
        let (choice, others) = match named {
            Some(_) => ("AWS_PROFILE names this profile", ONLY_KEYS),
            None => ("set AWS_PROFILE to use another one", ""),
        };
        return Err(failed(&format_args!(
            "the profile [{wanted}] has no line `aws_access_key_id = ...`; {choice}{others}"
        )));
    }
    Ok(profile)
}
