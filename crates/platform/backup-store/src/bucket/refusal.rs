//! Puts a server's refusal into words. Only the status and the code are passed on, because the rest can repeat credentials.

use std::fmt;

use crate::error::Error;
use crate::error::ErrorKind::{self, Missing, Refused, Unavailable};

const LACKS_RIGHT: &str = "; check the credentials and their rights";

/// How Go, nginx, MinIO and Apache answer plain HTTP on a port for TLS.
const WANTS_TLS: [&str; 4] = [
    "to an https server",
    "to https port",
    "ssl required",
    "ssl-enabled",
];

/// Who got a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    S3,
    /// STS, or the metadata service.
    Credentials,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::S3 => "the S3 server",
            Self::Credentials => "the service for credentials",
        })
    }
}

pub(super) fn refusal(server: Server, status: u16, body: &str) -> Error {
    let (code, lowercase) = (code_in(body), body.to_ascii_lowercase());
    let (kind, advice) = if status < 500 && WANTS_TLS.iter().any(|it| lowercase.contains(it)) {
        (
            Refused,
            "; this port expects TLS, so begin the endpoint with https://",
        )
    } else {
        advise(server, status, code)
    };
    let answer = format!("{status} {code}");
    let message = format!("{server} answers {}{advice}", answer.trim_end());
    Error {
        is_denied: advice == LACKS_RIGHT,
        ..Error::new(kind, message)
    }
}

/// S3 and STS answer in XML, the metadata service of ECS in JSON, and EKS Pod Identity with a text that names an exception.
fn code_in(body: &str) -> &str {
    let is_letter = |it: char| it.is_ascii_alphanumeric() || matches!(it, '.' | '_');
    let in_xml = || Some(body.split_once("<Code>")?.1.split_once('<')?.0);
    let in_json = || body.split_once("\"code\":")?.1.split('"').nth(1);
    let in_text = || {
        body.split(|it| !is_letter(it))
            .find(|it| it.ends_with("Exception"))
    };
    let code = in_xml().or_else(in_json).or_else(in_text);
    code.filter(|it| it.len() <= 64 && it.chars().all(is_letter))
        .unwrap_or_default()
}

fn advise(server: Server, status: u16, code: &str) -> (ErrorKind, &'static str) {
    const FULL: &str = "; the bucket or its disk is full, so delete old backups and their versions, or raise the quota";
    match (code, status) {
        // With the last three, the network has damaged or cut the part.
        (
            "InternalError"
            | "SlowDown"
            | "ServiceUnavailable"
            | "RequestTimeout"
            | "IDPCommunicationError"
            | "BadDigest"
            | "IncompleteBody"
            | "XAmzContentSHA256Mismatch",
            _,
        ) => (Unavailable, ""),
        (
            "ExpiredToken"
            | "InvalidToken"
            | "ExpiredTokenException"
            | "InvalidTokenException"
            | "InvalidIdentityToken",
            _,
        ) => (Refused, "; renew the token"),
        ("QuotaExceeded" | "XMinioAdminBucketQuotaExceeded" | "XMinioStorageFull", _)
        | (_, 507) => (Refused, FULL),
        (_, 408 | 429 | 500 | 502..) => (Unavailable, ""),
        _ if server == Server::Credentials => (
            Refused,
            "; check that this machine or the pod's service account has a role, and that the role trusts it",
        ),
        ("NoSuchBucket", _) => (Refused, "; create the bucket, or check its name"),
        ("NoSuchUpload", _) => (
            Missing,
            "; a lifecycle rule, or a node that could not reach this one, has aborted the upload",
        ),
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => {
            (Refused, "; check the key's id and its secret")
        }
        ("RequestTimeTooSkewed", _) => (
            Refused,
            "; the clocks of this machine and the server differ, so correct the wrong one",
        ),
        ("InvalidObjectState", _) => (
            Refused,
            "; the object is archived, so fetch it back with `aws s3api restore-object`, and let no lifecycle rule archive \
             the newest backups",
        ),
        ("EntityTooLarge", _) | (_, 413) => (
            Refused,
            "; the server or a proxy limits the size of requests, so raise that limit or lower backup.part_bytes",
        ),
        ("AuthorizationHeaderMalformed" | "InvalidRegionName", _) | (_, 301 | 307) => (
            Refused,
            "; set backup.region to the bucket's region, and check the endpoint",
        ),
        _ if code.starts_with("KMS.") => {
            (Refused, "; check backup.kms_key, or the bucket's KMS key")
        }
        // Alibaba, Tencent and Huawei.
        (
            "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" | "VirtualHostDomainRequired",
            _,
        ) => (Refused, "; set backup.bucket_in_host = true"),
        ("NotImplemented" | "InvalidArgument" | "InvalidRequest", _) | (_, 501) => (
            Refused,
            "; the server may need another value of backup.checksums, backup.server_side_encryption or backup.bucket_in_host",
        ),
        ("" | "AccessDenied" | "Forbidden" | "Unauthorized" | "UnauthorizedAccess", 401 | 403) => {
            (Refused, LACKS_RIGHT)
        }
        (_, 404) => (Missing, "; check the name"),
        (_, 412) => (Refused, "; the object was replaced while it was read"),
        (_, 416) => (Refused, "; the object is empty"),
        _ => (Refused, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_right_is_blamed_on_the_credentials() {
        for (status, body, words) in [
            (
                403,
                "<Code>InvalidObjectState</Code>",
                "InvalidObjectState; the object is archived",
            ),
            (
                403,
                "<Code>QuotaExceeded</Code>",
                "QuotaExceeded; the bucket or its disk is full",
            ),
            (507, "<Code>XMinioStorageFull</Code>", "is full"),
            (403, "SSL required", "https://"),
            (
                400,
                "Client sent an HTTP request to an HTTPS server.",
                "https://",
            ),
            (413, "<html>Too large</html>", "413; the server or a proxy"),
            (
                400,
                "<Code>KMS.DisabledException</Code>",
                "KMS.DisabledException; check",
            ),
            (501, "<Code>NotImplemented</Code>", "backup.checksums"),
            (
                403,
                "<Code>SecondLevelDomainForbidden</Code>",
                "bucket_in_host = true",
            ),
            (403, "<Code>UserSuspended</Code>", "403 UserSuspended"),
        ] {
            let Error {
                message, is_denied, ..
            } = refusal(Server::S3, status, body);
            assert!(message.contains(words), "{message}");
            assert!(!is_denied && !message.contains("credentials"), "{message}");
        }
        assert!(refusal(Server::S3, 403, "<Code>AccessDenied</Code>").is_denied);
    }
}
