//! Decides what an import does with each user of its file.

use std::collections::BTreeMap;

use bifrust_formats::fields::Time;
use bifrust_formats::user_table::{Password, Remarks, Row, Table};
use bifrust_management::rights::{CHANGES_MAX, may_change_rights, user_warnings};
use bifrust_model::{DEFAULT_TENANT, TenantName};
use bifrust_providers::{GeneratedSecret, Replaced, all_topics};
use bifrust_registry::{Author, Change, Item, Kind, Quota, Registry, Target, TenantState, User};

use super::surroundings::Surroundings;
use crate::types::{UserImport, UserImportGrowth, UserImportOutcomes, UserImportState, UserSecret};
use crate::v1::missing_rules::creates_without_rules;
use crate::v1::roles;
use crate::v1::users::files::FileUser;
use crate::v1::users::{Hashes, earlier_binding, passwords, stored};

/// Stands for the hash of a plain password while the file is checked. It has the length of a real one.
const UNKNOWN_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$......................$...........................................";

const KEPT: &str = "these users exist, and stay as they are; to change them, import with the option to replace them (--replace)";

const PLACEHOLDERS: &str = "in the rules of these users, ${clientid} and ${username} are plain text; write %c for the \
     client id and %u for the user name";

const THIRD_PASSWORD: &str = "these users have two valid passwords already: the old one stays, and the newer one stops \
     working at once";

const OLD_PASSWORD_ENDS: &str = "these users keep their current password, but their old one ends at once, and clients \
     that still use the old one are locked out; `bifrust user old-passwords` lists the users that may need it. An export \
     cannot undo this, because exports have no old passwords";

const NOTHING_TO_KEEP: &str = "these users get no new password, and have no old one that is still valid; to make an ended \
     password work again, import it";

const SLASH_WITH_BINDING: &str = "the client ids of these users are bound to their names, and must have %2F for each slash of the name and %25 for each percent sign";

const SECRET_AS_PASSWORD: &str = "these passwords look like generated secrets, but an imported password gets the slow hash; \
     an export with hashes keeps the fast one";

const SECRET_WITH_SCRAM: &str = "this user has SCRAM, for which an import generates no secret; remove its line, and use \
     `bifrust user add --generate-secret`";

const NO_NEW_SECRET: &str = "these users exist, and get no secret; if their secrets are lost, import with the option to \
     replace them (--replace), which gives new secrets to all users without a password in the file";

const NO_RIGHT: &str = "these users will have no role and no rule that allows a topic, so they can neither publish nor \
     subscribe; a blank cell removes a user's roles or rules";

const NO_RULES: &str = "this new user has no topic rules, so it could do nothing; fill in the column publish, subscribe or \
     roles, where [] means no topic, or import with the option for all topics (--all-topics)";

/// An import apart from its file.
pub(super) struct Plan {
    pub(super) registry: Registry,
    pub(super) tenant: TenantName,
    /// Whether existing users are changed.
    pub(super) replaces: bool,
    /// Whether new users without rules get all topics.
    pub(super) gives_all_topics: bool,
    /// The tenant's users in the users files, by name. They count as existing.
    pub(super) file_users: BTreeMap<String, FileUser>,
    /// Until when replaced users keep their old passwords.
    pub(super) keep_until: Option<u64>,
    pub(super) author: Author,
    /// What the earlier parts of the file add, which a dry run has not stored.
    pub(super) earlier: UserImportGrowth,
}

/// What the import does with one user.
pub(super) enum Outcome {
    Added(Change),
    Replaced(Change),
    Unchanged,
    Kept,
}

impl Outcome {
    /// Counts the outcome, and returns its change.
    pub(super) fn count(self, outcomes: &mut UserImportOutcomes) -> Option<Change> {
        let (count, change) = match self {
            Self::Added(change) => (&mut outcomes.added, Some(change)),
            Self::Replaced(change) => (&mut outcomes.replaced, Some(change)),
            Self::Unchanged => (&mut outcomes.unchanged, None),
            Self::Kept => (&mut outcomes.kept, None),
        };
        *count += 1;
        change
    }
}

impl Plan {
    /// The user of this row in the registry.
    pub(super) fn stored(&self, row: &Row) -> Option<User> {
        stored(&self.registry, &Target::user(&self.tenant, &row.name))
    }

    /// The row's plain password, if the import has to hash it. Comparing it with the hash of a user that stays anyway would
    /// make a repeated import as slow as the first one.
    pub(super) fn password_to_hash<'a>(&self, row: &'a Row) -> Option<&'a str> {
        let Some(Password::Plain(password)) = &row.password else {
            return None;
        };
        self.changes_password(row).then_some(password)
    }

    fn changes_password(&self, row: &Row) -> bool {
        self.replaces || (!self.file_users.contains_key(&row.name) && self.stored(row).is_none())
    }

    /// Gives the hash of a new secret to each row without a password whose user is added or replaced.
    pub(super) fn generate_secrets(&self, table: &mut Table) -> Vec<UserSecret> {
        let mut secrets = Vec::new();
        if table.rows.iter().all(|row| row.password.is_some()) && table.remarks.errors.is_empty() {
            table.remarks.warn(
                None,
                "no secret is generated for users that have a password in the file",
            );
        }
        for row in table.rows.iter_mut().filter(|row| row.password.is_none()) {
            if !self.changes_password(row) {
                table.remarks.warn(Some(row.line), NO_NEW_SECRET);
                continue;
            }
            if self.stored(row).is_some_and(|it| it.scram.is_some()) {
                table.remarks.error(Some(row.line), SECRET_WITH_SCRAM);
                continue;
            }
            match passwords::generate() {
                Ok(generated) => {
                    row.password = Some(Password::Hash(generated.hash));
                    secrets.push(UserSecret {
                        user_id: row.name.clone(),
                        secret: generated.secret,
                    });
                }
                Err(problem) => table.remarks.error(None, &problem.detail),
            }
        }
        secrets
    }

    /// The outcome of a row in the present state of the registry. `hashes` belong to its [plain
    /// password](Self::password_to_hash).
    pub(super) fn outcome(&self, row: &Row, hashes: Option<&Hashes>) -> Result<Outcome, String> {
        let (old, hidden) = (self.stored(row), self.file_users.get(&row.name));
        let exists = old.is_some() || hidden.is_some();
        let is_comparable = old.is_some() && !matches!(row.password, Some(Password::Plain(_)));
        if exists && !self.replaces && !is_comparable && hashes.is_none() {
            return Ok(Outcome::Kept);
        }
        let new = user_after(
            row,
            old.as_ref(),
            hidden,
            hashes,
            self.keep_until.filter(|_| self.replaces),
            self.replaces,
        )?;
        if old.as_ref() == Some(&new) {
            return Ok(Outcome::Unchanged);
        }
        let mut change = Change {
            target: Target::user(&self.tenant, &row.name),
            before: old.map(Item::User),
            after: Some(Item::User(new)),
        };
        if self.gives_all_topics
            && !exists
            && creates_without_rules(&change)
            && let Some(Item::User(user)) = &mut change.after
        {
            (user.publish, user.subscribe) = (Some(all_topics()), Some(all_topics()));
        }
        Ok(match (exists, self.replaces) {
            (false, _) => Outcome::Added(change),
            (true, true) => Outcome::Replaced(change),
            (true, false) => Outcome::Kept,
        })
    }

    /// The report of a dry run. `remarks` are those from reading the file.
    pub(super) fn check(&self, rows: &[Row], mut remarks: Remarks) -> UserImport {
        let (mut report, mut growth) = (UserImport::default(), UserImportGrowth::default());
        let unknown = unknown_hashes();
        let with_scram = Hashes {
            scram: Some(UNKNOWN_HASH.to_owned()),
            ..unknown_hashes()
        };
        let around = Surroundings::of(&self.registry, &self.tenant);
        for row in rows {
            let has_scram = || {
                self.keep_until.is_some() && self.stored(row).is_some_and(|it| it.scram.is_some())
            };
            let hashes = (self.password_to_hash(row))
                .map(|_| if has_scram() { &with_scram } else { &unknown });
            report.plain_passwords += u64::from(hashes.is_some());
            if (self.password_to_hash(row))
                .is_some_and(|it| GeneratedSecret::has_form(it.as_bytes()))
            {
                remarks.warn(Some(row.line), SECRET_AS_PASSWORD);
            }
            let checked = self.outcome(row, hashes).and_then(|outcome| {
                if matches!(outcome, Outcome::Kept) {
                    remarks.warn(Some(row.line), KEPT);
                }
                let Some(change) = outcome.count(&mut report.outcomes) else {
                    return Ok(());
                };
                if let (Some(Item::User(before)), Some(Item::User(after))) =
                    (&change.before, &change.after)
                {
                    if !is_valid(after, &before.password_hash) {
                        report.revoked_passwords += 1;
                    } else if revokes_password(before, after) {
                        remarks.warn(Some(row.line), OLD_PASSWORD_ENDS);
                    }
                }
                growth.users += u64::from(change.before.is_none());
                // What a later row frees does not help an earlier one.
                growth.bytes += u64::try_from(change.growth()).unwrap_or(0);
                self.check_change(row, &change, &around, &mut remarks)
            });
            if let Err(why) = checked {
                remarks.error(Some(row.line), &why);
            }
        }
        if self.registry.known(&self.tenant).is_none() && self.tenant.as_str() != DEFAULT_TENANT {
            let tenant = &self.tenant;
            let warning =
                format!("the tenant {tenant} does not exist yet, so the import creates it");
            remarks.warn(None, &warning);
        }
        if let Err(why) = self
            .check_quota(growth.users)
            .and_then(|()| self.check_room(growth.bytes))
        {
            remarks.error(None, &why);
        }
        if !remarks.errors.is_empty() {
            report.state = UserImportState::Invalid;
        }
        (remarks.errors).sort_by_key(|it| it.lines.first().copied());
        UserImport {
            users: rows.len() as u64,
            errors: remarks.errors,
            warnings: remarks.warnings,
            growth: Some(growth),
            ..report
        }
    }

    /// The changes of the rules of existing users. One more than a preview takes shows it that there are too many.
    pub(super) fn changes_of_rights(&self, rows: &[Row]) -> Vec<Change> {
        let unknown = unknown_hashes();
        let changes = rows
            .iter()
            .filter_map(|row| match self.outcome(row, Some(&unknown)) {
                Ok(Outcome::Replaced(change)) if may_change_rights(&change) => Some(change),
                _ => None,
            });
        changes.take(CHANGES_MAX + 1).collect()
    }

    /// Fails if the registry would refuse the change, and warns of what its author may not expect.
    fn check_change(
        &self,
        row: &Row,
        change: &Change,
        around: &Surroundings,
        remarks: &mut Remarks,
    ) -> Result<(), String> {
        let Some(item @ Item::User(user)) = &change.after else {
            return Ok(());
        };
        change.check().map_err(|error| error.to_string())?;
        roles::check(&self.registry, std::slice::from_ref(change))
            .map_err(|it| hide_cell(row, it.1))?;
        if creates_without_rules(change) && !around.has_default_role {
            return Err(NO_RULES.to_owned());
        }
        let mut warn = |message: &str| remarks.warn(Some(row.line), message);
        user_warnings(user)
            .into_iter()
            .chain(around.leave_no_right(user).then_some(NO_RIGHT))
            .for_each(&mut warn);
        if let Some(Item::User(before)) = &change.before {
            let is_keeping = self.keep_until.is_some_and(|until| until > Time::now().0);
            match &user.old_password {
                Some(_) if is_keeping && revokes_password(before, user) => warn(THIRD_PASSWORD),
                None if is_keeping => warn(NOTHING_TO_KEEP),
                _ => {}
            }
        }
        let name = &change.target.name;
        if change.before.is_none() && name.contains(['/', '%']) && around.bindings.binds(user) {
            warn(SLASH_WITH_BINDING);
        }
        if roles::placeholder_warning_of(item).is_some() {
            warn(PLACEHOLDERS);
        }
        if change.before.is_none() && self.file_users.contains_key(&change.target.name) {
            warn("these users hide users of the same name in the users file");
        }
        if self.tenant.as_str() == DEFAULT_TENANT && change.target.name.contains('/') {
            warn(
                "these names contain a slash, so their clients need a listener with a fixed tenant",
            );
        }
        Ok(())
    }

    /// The registry enforces its limits of size too.
    fn check_room(&self, bytes: u64) -> Result<(), String> {
        if bytes == 0
            || self.earlier.bytes.saturating_add(bytes)
                <= self.registry.room(self.author, &self.tenant)
        {
            return Ok(());
        }
        Err(format!(
            "the registry has no room for all users of the file; the operator can give the tenant 1 KiB for each of NUMBER \
         users with `bifrust tenant set {} --quota TotalUsers=NUMBER`",
            self.tenant
        ))
    }

    /// The registry enforces the quota. This check only finds the excess before the first user is stored.
    fn check_quota(&self, new_rows: u64) -> Result<(), String> {
        let (registry, quota) = (&self.registry, Quota::TotalUsers);
        let (count, limit) = match registry.known(&self.tenant).map(|it| it.number) {
            Some(number) => (
                registry.count(number, Kind::User),
                registry.limits(number).get(quota),
            ),
            None => (
                0,
                registry.plan_of(&TenantState::default()).quotas.get(quota),
            ),
        };
        let adds = new_rows > 0;
        let new_rows = new_rows.saturating_add(self.earlier.users);
        match limit {
            Some(limit) if adds && count.saturating_add(new_rows) > limit => Err(format!(
                "the tenant has {count} users and the file adds {new_rows}, but its quota {quota} is {limit}; import \
                 fewer users, or ask the operator for more"
            )),
            _ => Ok(()),
        }
    }
}

/// Removes the quoted name of a role from a message, if swapped columns could have put a password there.
fn hide_cell(row: &Row, why: String) -> String {
    match (why.find('"'), why.rfind('"')) {
        (Some(first), Some(last)) if row.has_password_column => {
            format!(
                "{}(not shown, in case it is a password){}",
                &why[..first],
                &why[last + 1..]
            )
        }
        _ => why,
    }
}

/// Whether a password that is valid now stops working at once.
fn revokes_password(before: &User, after: &User) -> bool {
    let old = before.old_password_at(Time::now().0);
    !is_valid(after, &before.password_hash) || old.is_some_and(|it| !is_valid(after, &it.hash))
}

/// Whether the password with this hash is now valid for the user.
fn is_valid(user: &User, hash: &str) -> bool {
    let old = user.old_password_at(Time::now().0);
    user.password_hash == hash || old.is_some_and(|it| it.hash == hash)
}

/// Whether a login has replaced this hash by the user's. In doubt, an import that replaces users takes it as a new password.
fn is_replacement(user: &User, hash: &str, replaces: bool) -> bool {
    match Replaced::of(&user.password_hash, hash) {
        Replaced::Yes => true,
        Replaced::Probably => !replaces,
        Replaced::No | Replaced::Perhaps => false,
    }
}

fn unknown_hashes() -> Hashes {
    Hashes {
        password: UNKNOWN_HASH.to_owned(),
        scram: None,
    }
}

/// The user with what its row gives. The rest stays as in the registry, or as in the users file for a new user that hides
/// one there.
fn user_after(
    row: &Row,
    old: Option<&User>,
    hidden: Option<&FileUser>,
    hashes: Option<&Hashes>,
    keep_until: Option<u64>,
    replaces: bool,
) -> Result<User, String> {
    if keep_until.is_some() && old.is_none() && hidden.is_some() {
        return Err(passwords::NOT_IN_REGISTRY.to_owned());
    }
    let (password_hash, scram) = match (&row.password, hashes, old) {
        (Some(Password::Hash(hash)), _, Some(old)) if is_replacement(old, hash, replaces) => (&old.password_hash, None),
        (Some(Password::Hash(hash)), ..) => (hash, None),
        (Some(Password::Plain(_)), Some(hashes), _) => (&hashes.password, hashes.scram.clone()),
        (Some(Password::Plain(_)), None, _) => {
            return Err("this user was removed during the import".to_owned());
        }
        (None, _, Some(old)) => (&old.password_hash, None),
        (None, _, None) => return Err("a new user needs a password or a password_hash, or a generated secret (--generate-secrets)".to_owned()),
    };
    let mut user = old.cloned().unwrap_or_default();
    let has_both = row.has_list("publish") && row.has_list("subscribe");
    if let Some(hidden) = hidden.filter(|_| old.is_none() && !has_both) {
        let hidden = hidden.agreed()?.clone();
        (user.publish, user.subscribe, user.acl) = (hidden.publish, hidden.subscribe, hidden.acl);
    }
    // The verifier of an earlier password must never stay, also if an edited export still has it.
    let earlier = user.scram.take();
    let given = (row.scram.clone()).filter(|it| Some(it) != earlier.as_ref());
    let kept = earlier.filter(|_| user.password_hash == *password_hash);
    user.scram = given.or(scram).or(kept);
    passwords::change(&mut user, password_hash, keep_until)?;
    row.set_lists(&mut user);
    bifrust_formats::binding::answered(user, row.binding(earlier_binding(old, hidden)))
}

#[cfg(test)]
mod tests {
    use bifrust_formats::user_table::{self, HashOptions};

    use super::*;
    use crate::testing::Fixture;

    const BCRYPT: &str = "$2b$04$abcdefghijklmnopqrstuu3C6u2sQjFttrT16nmXgxlk/de0mfCmu";

    fn plan(fixture: &Fixture, replaces: bool) -> Plan {
        Plan {
            registry: fixture.registry.clone(),
            tenant: Fixture::tenant(),
            replaces,
            gives_all_topics: false,
            file_users: BTreeMap::new(),
            keep_until: None,
            author: Author::Operator,
            earlier: UserImportGrowth::default(),
        }
    }

    fn table(file: &str) -> user_table::Table {
        user_table::read(file.into(), &HashOptions::default())
    }

    fn errors(plan: &Plan, file: &str) -> String {
        let table = table(file);
        let errors = plan.check(&table.rows, table.remarks).errors;
        errors.iter().map(ToString::to_string).collect()
    }

    #[tokio::test]
    async fn a_missing_role_is_an_error_and_an_existing_user_gets_no_secret() {
        let fixture = Fixture::new().await;
        let file = "user_id,password,roles\na,x,pumps";
        let told = errors(&plan(&fixture, false), file);
        assert!(told.contains("no topic role") && !told.contains("pumps"));
        let (user, target) = (User::default(), Target::user(&Fixture::tenant(), "a"));
        fixture.set(&target, Some(Item::User(user))).await;
        let mut listed = table("user_id,roles\na,pumps");
        let secrets = plan(&fixture, false).generate_secrets(&mut listed);
        assert!(secrets.is_empty() && listed.remarks.warnings[0].message == NO_NEW_SECRET);
        fixture.stop();
    }

    #[tokio::test]
    async fn a_new_user_needs_rules_and_only_such_a_user_gets_all_topics() {
        let fixture = Fixture::new().await;
        let target = Target::user(&Fixture::tenant(), "old");
        (fixture.set(&target, Some(Item::User(User::default())))).await;
        let mut plan = plan(&fixture, true);
        assert_eq!(errors(&plan, "user_id,password\nold,x"), "");
        let file = "user_id,password,publish\nold,x,\nnew,x,\nnarrow,x,up";
        assert!(errors(&plan, file).contains("has no topic rules"));
        plan.gives_all_topics = true;
        assert_eq!(errors(&plan, file), "");
        let subscribe = |row: &Row| {
            let outcome = plan.outcome(row, Some(&unknown_hashes())).unwrap();
            match outcome
                .count(&mut UserImportOutcomes::default())
                .unwrap()
                .after
            {
                Some(Item::User(user)) => user.subscribe,
                _ => panic!("the import stores a user"),
            }
        };
        let lists = Vec::from_iter(table(file).rows.iter().map(subscribe));
        assert_eq!(lists, [None, Some(all_topics()), None]);
        fixture.stop();
    }

    #[tokio::test]
    async fn a_file_above_the_quota_is_refused_as_a_whole() {
        let fixture = Fixture::new().await;
        let state = TenantState {
            quotas: [(Quota::TotalUsers, 2)].into_iter().collect(),
            ..TenantState::default()
        };
        let tenant = Fixture::tenant();
        (fixture.set(&Target::tenant(&tenant), Some(Item::Tenant(state)))).await;
        (fixture.set(
            &Target::user(&tenant, "a"),
            Some(Item::User(User::default())),
        ))
        .await;
        let plan = plan(&fixture, true);
        assert_eq!(errors(&plan, "user_id,password,roles\na,x,[]\nb,x,[]"), "");
        assert!(
            errors(&plan, "user_id,password,roles\nb,x,[]\nc,x,[]")
                .contains("quota TotalUsers is 2")
        );
        fixture.stop();
    }

    #[test]
    fn a_replaced_user_keeps_what_the_file_lacks_but_not_the_verifier_of_its_old_password() {
        let old = User {
            password_hash: "old hash".to_owned(),
            scram: Some("old verifier".to_owned()),
            publish: Some(vec!["up".to_owned()]),
            ..User::default()
        };
        let after = |file: &str| {
            user_after(&table(file).rows[0], Some(&old), None, None, None, true).unwrap()
        };
        let mut expected = old.clone();
        expected.subscribe = Some(vec!["down".to_owned()]);
        assert_eq!(after("user_id,subscribe\na,down"), expected);
        (expected.password_hash, expected.scram) = (BCRYPT.to_owned(), None);
        assert_eq!(
            after(&format!("user_id,password_hash,subscribe\na,{BCRYPT},down")),
            expected
        );
        let mut edited = table(&format!("user_id,password_hash\na,{BCRYPT}"))
            .rows
            .remove(0);
        edited.scram.clone_from(&old.scram);
        assert_eq!(
            user_after(&edited, Some(&old), None, None, None, true)
                .unwrap()
                .scram,
            None
        );
    }
}
