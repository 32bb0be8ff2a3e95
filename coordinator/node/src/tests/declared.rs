//! Tests that declarations are applied once, and that SQL has the last word.

use matriarch_config::{Declarations, DeclaredDatabase, DeclaredRole, Secret};
use matriarch_postgres::declared::{self, Applier, Fact, Findings, PasswordFile, Wanted};
use matriarch_postgres::roles::StoredPassword;
use matriarch_postgres::{PostgresSession, initdb};

use crate::tests::{TestDir, TestInstance, packages, real};

/// All that decides about access.
const ACCESS: &str = "SELECT concat_ws(' ', rolname, rolpassword, rolcanlogin, rolvaliduntil, rolconnlimit, \
    ARRAY(SELECT roleid::regrole FROM pg_auth_members WHERE member = r.oid)) FROM pg_authid AS r \
    WHERE rolname !~ '^matriarch' UNION SELECT concat_ws(' ', datname, datdba, datacl) FROM pg_database ORDER BY 1";

fn wanted(password: &str) -> Wanted {
    let reports = DeclaredRole {
        password_file: Some("/reports".into()),
        member_of: vec!["pg_monitor".into()],
        connection_limit: Some(5),
    };
    let shop = DeclaredDatabase {
        owner: Some("it's".into()),
        extensions: vec!["plpgsql".into()],
        roles: Some(vec!["reports".into()]),
    };
    let roles = [("reports".into(), reports), ("it's".into(), DeclaredRole::default())];
    let file = PasswordFile {
        password: Secret::new(password.to_owned()),
        written: matriarch_api::wall_clock::now().as_duration().unsigned_abs(),
    };
    Wanted {
        declared: Declarations { roles: roles.into(), databases: [("shop".into(), shop)].into() },
        passwords: [("reports".into(), Ok(file))].into(),
    }
}

struct Server {
    node: TestInstance,
    admin: PostgresSession,
}

impl Server {
    async fn apply_with(&self, applier: &mut Applier, wanted: &Wanted) -> Findings {
        let server = self.node.target();
        let session = declared::connect(&server).await.unwrap();
        applier.apply((&session, &server), wanted, &[]).await.unwrap()
    }

    /// Applies as a new daemon or a new leader does. Returns the differences.
    async fn apply(&self, wanted: &Wanted) -> Vec<Fact> {
        let found = self.apply_with(&mut Applier::default(), wanted).await;
        assert_eq!(found.failures, [""; 0]);
        found.differences
    }

    /// Asserts that `sql` changes the access, and that this stays. Returns the differences.
    async fn keeps(&self, wanted: &Wanted, sql: &str) -> Vec<Fact> {
        let before = self.admin.simple(ACCESS).await.unwrap();
        self.admin.simple(sql).await.unwrap();
        let changed = self.admin.simple(ACCESS).await.unwrap();
        assert_ne!(changed, before, "{sql} has no effect");
        let differences = self.apply(wanted).await;
        assert_eq!(self.admin.simple(ACCESS).await.unwrap(), changed, "{sql} was undone");
        differences
    }

    async fn has_password(&self, password: &str) -> bool {
        StoredPassword::read(&self.admin, "reports").await.unwrap().is_some_and(|it| it.is(password))
    }

    async fn is_true(&self, test: &str) -> bool {
        !self.admin.simple(&format!("SELECT 1 WHERE {test}")).await.unwrap().is_empty()
    }
}

#[test]
fn access_that_sql_has_taken_away_stays_away() {
    real(async |bench: &TestDir| {
        // Postgres 16 has changed who may revoke a membership.
        let newest = (16..=19).rev().find_map(packages::find_major);
        for (name, bin_dir) in [("old", packages::find_postgres()), ("new", newest)] {
            let mut node = bench.node(name);
            node.paths.bin_dir = bin_dir;
            initdb::initdb(&node.paths, &node.paths.data_dir, &Default::default(), &node.login())
                .await
                .unwrap();
            matriarch_postgres::conf::write(&node.paths, &node.conf(None)).unwrap();
            let (_, admin) = node.start(matriarch_postgres::start_stop::StartRole::Primary).await;
            let server = Server { node, admin };
            take_over_grants(&server).await;
            change_passwords(&server).await;
            take_access_away(&server).await;
        }
    });
}

/// The grants of a cluster without a record become plain ones, and end with their declaration.
async fn take_over_grants(server: &Server) {
    let earlier = "CREATE ROLE matriarch_grantor; CREATE USER reports; CREATE USER former; CREATE USER \"it's\"; \
        GRANT pg_monitor TO matriarch_grantor WITH ADMIN OPTION; \
        GRANT pg_monitor TO reports, former GRANTED BY matriarch_grantor; \
        REVOKE CONNECT ON DATABASE shop FROM PUBLIC; ALTER DATABASE shop OWNER TO \"it's\"; \
        GRANT CONNECT ON DATABASE shop TO matriarch_grantor WITH GRANT OPTION; \
        SET LOCAL ROLE matriarch_grantor; GRANT CONNECT ON DATABASE shop TO reports, former";
    server.admin.simple("CREATE DATABASE shop").await.unwrap();
    server.admin.simple(earlier).await.unwrap();
    assert_eq!(server.apply(&wanted("first")).await, []);
    let access = |role| {
        format!(
            "(pg_has_role('{role}', 'pg_monitor', 'member'), has_database_privilege('{role}', 'shop', 'connect'))"
        )
    };
    assert!(server.is_true(&format!("{} = (true, true)", access("reports"))).await);
    assert!(server.is_true(&format!("{} = (false, false)", access("former"))).await);
}

async fn change_passwords(server: &Server) {
    let differs = [Fact::Password("reports".into())];
    let forgotten = wanted("never applied");
    assert_eq!(server.apply(&wanted("leaked")).await, []);
    assert!(server.has_password("leaked").await);
    assert_eq!(server.keeps(&wanted("leaked"), "ALTER ROLE reports PASSWORD 'replaced'").await, differs);
    assert_eq!(server.keeps(&wanted("leaked"), "ALTER ROLE reports PASSWORD NULL NOLOGIN").await, differs);
    assert_eq!(server.apply(&wanted("second")).await, []);
    // The file of a new leader has missed the change.
    for outdated in [wanted("leaked"), forgotten] {
        assert_eq!(server.apply(&outdated).await, differs);
    }
    assert!(server.has_password("second").await);

    // A leader that sees its file change follows it, also back.
    let mut leader = Applier::default();
    for password in ["second", "first"] {
        assert_eq!(server.apply_with(&mut leader, &wanted(password)).await, Findings::default());
        assert!(server.has_password(password).await);
    }
    assert!(server.is_true("NOT (SELECT rolcanlogin FROM pg_roles WHERE rolname = 'reports')").await);
    // The same holds for the change of a password of matriarch.
    let stored = StoredPassword::read(&server.admin, "reports").await.unwrap().unwrap();
    stored.replace(&server.admin, "replaced").await.unwrap();
    assert!(server.is_true("NOT (SELECT rolcanlogin FROM pg_roles WHERE rolname = 'reports')").await);

    for sql in ["DROP ROLE matriarch_declared", "ALTER ROLE matriarch_declared PASSWORD 'another key'"] {
        server.admin.simple(sql).await.unwrap();
        assert_eq!(server.apply_with(&mut leader, &wanted("first")).await.differences, differs, "{sql}");
    }
    assert_eq!(server.apply(&wanted("last")).await, []);
}

async fn take_access_away(server: &Server) {
    let mut wanted = wanted("last");
    let (reports, shop, owner) = (|| "reports".to_owned(), || "shop".to_owned(), || "it's".to_owned());
    assert_eq!(server.keeps(&wanted, "ALTER ROLE reports VALID UNTIL '2001-01-01'").await, []);
    for (sql, difference) in [
        ("ALTER ROLE reports CONNECTION LIMIT 0", Fact::Limit(reports(), 5)),
        ("REVOKE pg_monitor FROM reports", Fact::Member(reports(), "pg_monitor".into())),
        ("REVOKE CONNECT ON DATABASE shop FROM reports", Fact::Admits(shop(), reports())),
        ("ALTER DATABASE shop OWNER TO admin", Fact::Owner(shop(), owner())),
    ] {
        assert!(server.keeps(&wanted, sql).await.contains(&difference), "{sql}");
    }

    // A change of one part applies only that part, and a failure hides no other.
    let role = wanted.declared.roles.get_mut("reports").unwrap();
    role.member_of.extend(["absent".into(), "pg_signal_backend".into()]);
    role.connection_limit = None;
    assert_eq!(server.apply_with(&mut Applier::default(), &wanted).await.failures.len(), 1);
    let state = "(pg_has_role('reports', 'pg_monitor', 'member'), pg_has_role('reports', 'pg_signal_backend', 'member'), \
        (SELECT rolconnlimit FROM pg_roles WHERE rolname = 'reports'))";
    assert!(server.is_true(&format!("{state} = (false, true, 0)")).await);
    wanted.declared.roles.get_mut("reports").unwrap().member_of.clear();
    server.apply(&wanted).await;
    assert!(server.is_true(&format!("{state} = (false, false, 0)")).await);

    assert!(server.keeps(&wanted, "DROP ROLE reports").await.contains(&Fact::Role(reports())));
    let differences = server.keeps(&wanted, "ALTER DATABASE shop RENAME TO old").await;
    assert_eq!(differences, [Fact::Role(reports()), Fact::Database(shop())]);

    // A declaration that is made again is applied again.
    assert_eq!(server.apply(&Wanted::default()).await, []);
    assert_eq!(server.apply(&wanted).await, []);
    assert!(server.has_password("last").await);
}

#[test]
fn a_hash_in_a_file_does_not_become_the_password() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, admin) = bench.primary("n1").await;
        let server = Server { node, admin };
        let hash = matriarch_postgres::roles::scram_secret(&Secret::new("the real one".to_owned()));
        server.apply(&wanted(hash.reveal())).await;
        assert!(server.has_password("the real one").await);
    });
}
