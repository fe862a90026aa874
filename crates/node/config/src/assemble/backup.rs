//! The section `[backup]`.

use std::path::{Path, PathBuf};

use bifrust_backup_store::{Error, Location, Plan, Recipients, Retention, S3Config, Schedule};

use crate::assemble::Assembly;
use crate::keys;
use crate::value_kind::items;

/// The values of the section. Commands use the target and the way to S3 also without a schedule.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupConfig {
    /// `backup.target`.
    pub target: Option<Location>,
    /// `backup.recipients`.
    pub recipients: Recipients,
    /// How a bucket is reached.
    pub s3: S3Config,
    /// `None` without a schedule.
    pub plan: Option<Plan>,
}

impl Assembly<'_> {
    /// Sends no request, because each reload of the config runs this.
    pub(crate) fn backup(&mut self) -> BackupConfig {
        let text = |key| self.values.text(key).map(str::to_owned);
        let number = |key| self.values.number_if_given(key);
        let s3 = S3Config {
            endpoint: text(keys::BACKUP_ENDPOINT),
            region: text(keys::BACKUP_REGION),
            credentials_file: text(keys::BACKUP_CREDENTIALS_FILE).map(PathBuf::from),
            ca_file: text(keys::BACKUP_CA_FILE).map(PathBuf::from),
            uses_metadata_service: self.values.switch(keys::BACKUP_METADATA_SERVICE),
            part_bytes: number(keys::BACKUP_PART_BYTES),
            has_bucket_in_host: self.values.switch(keys::BACKUP_BUCKET_IN_HOST),
            omits_checksums: !self.values.switch_or(keys::BACKUP_CHECKSUMS, true),
            server_side_encryption: text(keys::BACKUP_SERVER_SIDE_ENCRYPTION),
            kms_key: text(keys::BACKUP_KMS_KEY),
        };
        let retention = Retention {
            last: number(keys::BACKUP_KEEP_LAST),
            days: number(keys::BACKUP_KEEP_DAYS),
        };
        let [schedule, target, recipients] = [
            keys::BACKUP_SCHEDULE,
            keys::BACKUP_TARGET,
            keys::BACKUP_RECIPIENTS,
        ]
        .map(text);
        let recipients = recipients.as_deref().map(items).filter(|it| !it.is_empty());
        if schedule.is_none() && target.is_some() {
            self.warn(
                keys::BACKUP_TARGET,
                "no backup is made until backup.schedule is set".to_owned(),
            );
        }
        let schedule = schedule.filter(|it| it != "off");
        if schedule.is_some() && target.is_none() {
            self.tell(
                keys::BACKUP_SCHEDULE,
                "it needs backup.target, such as \"s3://BUCKET/PREFIX\"".to_owned(),
            );
        }
        if schedule.is_some() && recipients.is_none() {
            let message = "it needs backup.recipients; `age-keygen -o backup.key` makes a key, and prints its public part";
            self.tell(keys::BACKUP_SCHEDULE, message.to_owned());
        }
        if s3.kms_key.is_some() && s3.server_side_encryption.as_deref() == Some("AES256") {
            let message =
                "\"AES256\" uses no KMS key; remove this key or backup.server_side_encryption";
            self.tell(keys::BACKUP_KMS_KEY, message.to_owned());
        }
        self.checked(keys::BACKUP_ENDPOINT, s3.check());
        let schedule =
            schedule.and_then(|it| self.checked(keys::BACKUP_SCHEDULE, Schedule::parse(&it)));
        let target = target
            .and_then(|it| self.checked(keys::BACKUP_TARGET, Location::parse(Path::new(&it))));
        let recipients = recipients
            .and_then(|it| self.checked(keys::BACKUP_RECIPIENTS, Recipients::parse(&it, &[])));
        let plan = (schedule.zip(target.clone()).zip(recipients.clone())).map(
            |((schedule, target), recipients)| Plan {
                schedule,
                target,
                recipients,
                retention,
                s3: s3.clone(),
            },
        );
        BackupConfig {
            target,
            recipients: recipients.unwrap_or_default(),
            s3,
            plan,
        }
    }

    fn checked<T>(&mut self, key: &str, result: Result<T, Error>) -> Option<T> {
        result
            .map_err(|error| self.tell(key, error.to_string()))
            .ok()
    }
}
