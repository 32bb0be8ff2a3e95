//! Applies each declared fact once, when it is declared. If SQL changes it later, that stays, and is reported.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow, bail};
use matriarch_config::quoting::identifier;
use matriarch_config::{Declarations, Secret};

use super::{Fact, GRANTOR_ROLE, PasswordFile, Record, connect, may_log_in, owner};
use crate::ConnectTarget;
use crate::query::PostgresSession;
use crate::roles::StoredPassword;
use crate::upgrade::rows;

/// The declarations, with the content of their password files or why that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Wanted {
    /// The declarations.
    pub declared: Declarations,
    /// The file of each role that has one.
    pub passwords: BTreeMap<String, Result<PasswordFile, String>>,
}

/// What is not as declared.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// One sentence for each fact that could not be applied.
    pub failures: Vec<String>,
    /// The facts that were applied, and are not true now.
    pub differences: Vec<Fact>,
}

/// Applies declarations. What must outlast a restart or a failover is in the [`Record`].
#[derive(Debug, Default)]
pub struct Applier {
    /// The record as it was last read or written.
    record: Record,
    /// The password that each file had when it was last found to be the applied one.
    seen: BTreeMap<String, Secret>,
}

impl Applier {
    /// Applies what is new, and takes back the access that is no longer declared. `session` leads to `server`. `own`
    /// are the roles of matriarch, which the database of that session must admit.
    ///
    /// # Errors
    /// If the record cannot be read or written.
    pub async fn apply(
        &mut self,
        (session, server): (&PostgresSession, &ConnectTarget),
        wanted: &Wanted,
        own: &[&str],
    ) -> anyhow::Result<Findings> {
        let mut facts = Fact::all_of(&wanted.declared);
        if facts.contains(&Fact::Database(server.database.clone())) {
            for role in own {
                let exists = may_log_in(session, role).await?.is_some();
                facts.extend(exists.then(|| Fact::Admits(server.database.clone(), (*role).to_owned())));
            }
        }
        let stored = Record::read(session).await?;
        let has_grantor = may_log_in(session, GRANTOR_ROLE).await?.is_some();
        if stored.is_none() && facts.is_empty() && !has_grantor {
            return Ok(Findings::default());
        }
        // The role of the record may have been dropped with others.
        let record = stored.clone().unwrap_or_else(|| {
            let mut last = self.record.clone();
            last.lose_key();
            last
        });
        let mut pass = Pass { session, server, wanted, record };
        pass.record.create_key(session).await?;
        let mut findings = Findings::default();
        let mut note =
            |done: anyhow::Result<()>| findings.failures.extend(done.err().map(|it| format!("{it:#}")));
        if has_grantor {
            note(pass.commit(Change::ReplaceGrantor).await.context("the earlier grants were not taken over"));
        }
        for fact in Vec::from_iter(pass.record.applied.difference(&facts).cloned()) {
            note(pass.take_back(&fact).await);
        }
        for fact in facts {
            match self.check_or_apply(&mut pass, &fact).await {
                Ok(true) => {}
                Ok(false) => findings.differences.push(fact),
                Err(error) => findings.failures.push(format!("{fact}: {error:#}")),
            }
        }
        if stored.as_ref() != Some(&pass.record) {
            pass.record.write(session).await?;
        }
        self.seen.retain(|role, _| wanted.passwords.contains_key(role));
        self.record = pass.record;
        Ok(findings)
    }

    /// Returns false if the fact was applied earlier, and is known not to be true now.
    async fn check_or_apply(&mut self, pass: &mut Pass<'_>, fact: &Fact) -> anyhow::Result<bool> {
        let is_true = pass.is_true(fact).await;
        let password = pass.password(fact)?;
        let is_changed = password.is_some_and(|(role, file)| {
            let is_last = |password| pass.record.is_last_password(role, password);
            let has_seen_change = self.seen.get(role).and_then(is_last) == Some(true);
            is_last(&file.password) == Some(false)
                && (has_seen_change || pass.record.is_new_password(role, file))
        });
        let is_due = is_changed || !pass.record.applied.contains(fact);
        let is_true = match is_true {
            Err(error) if is_due => return Err(error),
            // A database may be closed for a while.
            Err(_) => return Ok(true),
            Ok(None) if is_due && pass.record.applied.contains(&fact.object()) => bail!("{}", fact.object()),
            // That the object is missing is reported by itself.
            Ok(None) => return Ok(true),
            Ok(Some(is_true)) => is_true,
        };
        // The owner of a database that exists is only compared.
        let applies = is_due && !is_true && !matches!(fact, Fact::Owner(..));
        if applies {
            pass.commit(Change::Apply(fact)).await?;
        } else if is_due {
            pass.record.applied.insert(fact.clone());
            pass.record.found.insert(fact.clone());
        }
        if let Some((role, file)) = password {
            let is_last = pass.record.is_last_password(role, &file.password);
            if is_last.is_none() || is_true && is_last == Some(false) {
                pass.record.note_password(role, &file.password);
            }
            if pass.record.is_last_password(role, &file.password) == Some(true) {
                self.seen.insert(role.to_owned(), file.password.clone());
            }
        }
        Ok(applies || is_true)
    }
}

/// Records declarations that a command has applied itself.
///
/// # Errors
/// If the record cannot be read or written.
pub async fn note_applied(session: &PostgresSession, declared: &Declarations) -> anyhow::Result<()> {
    let mut record = Record::read(session).await?.unwrap_or_default();
    record.create_key(session).await?;
    record.applied.extend(Fact::all_of(declared));
    record.write(session).await
}

/// What one transaction does.
enum Change<'a> {
    Apply(&'a Fact),
    /// Forgets the fact, after this statement.
    TakeBack(&'a Fact, String),
    ReplaceGrantor,
}

/// One comparison of the declarations with Postgres.
struct Pass<'a> {
    session: &'a PostgresSession,
    server: &'a ConnectTarget,
    wanted: &'a Wanted,
    record: Record,
}

impl<'a> Pass<'a> {
    /// Returns the role and the file, if the fact is about a password.
    fn password(&self, fact: &Fact) -> anyhow::Result<Option<(&'a str, &'a PasswordFile)>> {
        let Fact::Password(role) = fact else { return Ok(None) };
        let (role, file) = self.wanted.passwords.get_key_value(role).context("its file was not read")?;
        Ok(Some((role, file.as_ref().map_err(|why| anyhow!("{why}"))?)))
    }

    /// Returns `None` if the fact is about an object that is missing.
    async fn is_true(&self, fact: &Fact) -> anyhow::Result<Option<bool>> {
        let Some([is_true]) = rows(self.session, &fact.query()).await?.pop() else {
            return Ok((*fact == fact.object()).then_some(false));
        };
        if let Some((role, file)) = self.password(fact)? {
            let stored = StoredPassword::read(self.session, role).await?;
            return Ok(Some(stored.is_some_and(|stored| stored.is(file.password.reveal()))));
        }
        if let Fact::Extension(database, name) = fact {
            let inside = connect(&self.server.in_database(database)).await?;
            return Ok(Some(super::extensions(&inside).await?.contains(name)));
        }
        Ok(Some(is_true == "t"))
    }

    /// Revokes what a removed declaration has granted. Nothing is dropped.
    async fn take_back(&mut self, fact: &Fact) -> anyhow::Result<()> {
        let statement = match fact {
            Fact::Member(role, group) => {
                Some(format!("REVOKE {} FROM {}", identifier(group), identifier(role)))
            }
            Fact::Admits(name, role) if owner(self.session, name).await?.as_ref() != Some(role) => {
                Some(format!("REVOKE CONNECT ON DATABASE {} FROM {}", identifier(name), identifier(role)))
            }
            Fact::Limit(role, _) => (self.wanted.declared.roles.get(role))
                .filter(|declared| declared.connection_limit.is_none())
                .and_then(|_| Fact::Limit(role.clone(), -1).statement()),
            _ => None,
        };
        // A database that is no longer declared keeps its roles.
        let stays = self.record.found.contains(fact)
            || matches!(fact, Fact::Admits(name, _) if !self.wanted.declared.databases.contains_key(name));
        match statement {
            Some(sql) if !stays && self.is_true(fact).await? == Some(true) => self
                .commit(Change::TakeBack(fact, sql.clone()))
                .await
                .with_context(|| format!("{sql} has failed")),
            _ => {
                self.record.forget(fact);
                Ok(())
            }
        }
    }

    /// Makes a change and writes the record, both or none.
    async fn commit(&mut self, change: Change<'_>) -> anyhow::Result<()> {
        // These cannot be in this transaction. The next pass finds them true if the record was not written.
        match change {
            Change::Apply(Fact::Database(name)) => {
                let owner = self.wanted.declared.databases.get(name).and_then(|it| it.owner.as_deref());
                super::create_database(self.session, name, owner).await?;
            }
            Change::Apply(Fact::Extension(database, name)) => {
                super::create_extensions(self.server, database, std::slice::from_ref(name)).await?;
            }
            _ => {}
        }
        let before = self.record.clone();
        self.session.simple("BEGIN").await?;
        let done = async {
            self.change(change).await?;
            self.record.write(self.session).await?;
            anyhow::Ok(self.session.simple("COMMIT").await?)
        };
        let Err(error) = done.await else { return Ok(()) };
        self.record = before;
        self.session.simple("ROLLBACK").await?;
        Err(error)
    }

    async fn change(&mut self, change: Change<'_>) -> anyhow::Result<()> {
        match change {
            Change::Apply(fact) => {
                if let Some((role, file)) = self.password(fact)? {
                    super::set_password(self.session, role, &file.password).await?;
                    self.record.note_password(role, &file.password);
                } else if let Some(sql) = fact.statement()
                    && !matches!(fact, Fact::Database(_) | Fact::Extension(..))
                {
                    self.run(&sql).await?;
                }
                self.record.applied.insert(fact.clone());
            }
            Change::TakeBack(fact, sql) => {
                self.run(&sql).await?;
                self.record.forget(fact);
            }
            Change::ReplaceGrantor => self.replace_grantor().await?,
        }
        Ok(())
    }

    async fn run(&self, sql: &str) -> anyhow::Result<()> {
        self.session.simple(sql).await?;
        tracing::info!("for the declarations: {sql}");
        Ok(())
    }

    /// Turns the grants of [`GRANTOR_ROLE`] into plain ones, which a plain `REVOKE` takes away.
    async fn replace_grantor(&mut self) -> anyhow::Result<()> {
        let grantor = format!("'{GRANTOR_ROLE}'::regrole");
        let memberships = format!(
            "SELECT pg_get_userbyid(member), pg_get_userbyid(roleid) FROM pg_auth_members WHERE grantor = {grantor}"
        );
        let privileges = format!(
            "SELECT datname, pg_get_userbyid(grantee) FROM pg_database, aclexplode(datacl) \
             WHERE {grantor} IN (grantor, grantee)"
        );
        let mut granted = BTreeSet::new();
        for [role, group] in rows(self.session, &memberships).await? {
            let (from, what) = (identifier(&role), identifier(&group));
            self.session.simple(&format!("REVOKE {what} FROM {from} GRANTED BY {GRANTOR_ROLE}")).await?;
            granted.insert(Fact::Member(role, group));
        }
        for [name, role] in rows(self.session, &privileges).await? {
            let sql = format!("REVOKE ALL ON DATABASE {} FROM {GRANTOR_ROLE} CASCADE", identifier(&name));
            self.session.simple(&sql).await?;
            granted.extend((role != GRANTOR_ROLE).then_some(Fact::Admits(name, role)));
        }
        for fact in granted {
            if let Some(sql) = fact.statement()
                && self.is_true(&fact).await? == Some(false)
            {
                self.session.simple(&sql).await?;
                self.record.applied.insert(fact);
            }
        }
        self.run(&format!("DROP ROLE {GRANTOR_ROLE}")).await
    }
}
