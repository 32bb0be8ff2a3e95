//! Writes random values with each function of `matriarch_config::quoting`, and lets the real program read them.

use std::process::{Command, Output};

use matriarch_config::quoting::{
    conf_value, conninfo_value, identifier, literal, pgbackrest_line, pgpass_line,
};
use matriarch_postgres::files::write_if_changed;
use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::TestRunner;

use super::{packages, real};

/// Returns random values, most of whose characters are special in some format.
fn values() -> Vec<String> {
    let (mut runner, letters) = (TestRunner::default(), r#"[a-c'"\\ \t\n\r\x0B\x0C\x01=:#;*$%\[\]é]{1,12}"#);
    (0..80).map(|_| letters.new_tree(&mut runner).unwrap().current()).collect()
}

fn run(command: &mut Command) -> (String, String) {
    let Output { stdout, stderr, .. } = command.env("LC_ALL", "C").output().unwrap();
    (String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

#[test]
fn postgres_reads_each_parameter_as_it_was_written() {
    real(async |bench| {
        let (node, file) = (bench.node("n1"), bench.path("postgresql.conf"));
        for value in values() {
            std::fs::write(&file, format!("log_line_prefix = {}\n", conf_value(&value))).unwrap();
            let mut postgres = Command::new(node.paths.program("postgres"));
            let (read, error) = run(postgres.args(["-C", "log_line_prefix", "-D"]).arg(bench.path("")));
            assert_eq!(read, format!("{value}\n"), "{error}");
        }
    });
}

#[test]
fn libpq_reads_each_keyword_as_it_was_written() {
    real(async |bench| {
        let psql = bench.node("n1").paths.program("psql");
        for value in values() {
            let (_, error) =
                run(Command::new(&psql).arg(format!("sslmode={} port=1", conninfo_value(&value))));
            assert!(error.contains(&format!("invalid sslmode value: \"{value}\"")), "{value:?}: {error}");
        }
    });
}

#[test]
fn a_role_logs_in_with_each_name_and_password() {
    real(async |bench| {
        let ((node, _postmaster, session), file) = (bench.primary("n1").await, bench.path("pgpass"));
        let rules = "local all admin trust\nlocal all all md5\n";
        std::fs::write(node.paths.data_dir.join("pg_hba.conf"), rules).unwrap();
        session.simple("SELECT pg_reload_conf(); SET password_encryption = md5").await.unwrap();
        for (number, value) in values().iter().enumerate() {
            let name = format!("{number}{value}");
            let create = format!("CREATE ROLE {} LOGIN PASSWORD {}", identifier(&name), literal(value));
            session.simple(&create).await.unwrap();
            let found = format!("SELECT rolname FROM pg_roles WHERE rolname = {}", literal(&name));
            assert_eq!(session.simple(&found).await.unwrap(), [[Some(name.clone())]]);
            let Ok(line) = pgpass_line(["*", "*", "*", &name, value]) else {
                assert!(value.contains(['\n', '\r']), "{value:?}");
                continue;
            };
            write_if_changed(&file, line.as_bytes(), 0o600).unwrap();
            let mut psql = Command::new(node.paths.program("psql"));
            psql.args(["-XAtw", "-h", node.sockets(), "-U", &name, "-c", "SELECT 1", "postgres"]);
            let (answer, error) = run(psql.env("PGPASSFILE", &file));
            assert_eq!(answer, "1\n", "{value:?}: {error}");
        }
        let mut psql = Command::new(node.paths.program("psql"));
        let (_, error) = run(psql.args(["-Xw", "-h", node.sockets(), "-U", "nobody", "postgres"]));
        assert!(error.contains("no password supplied"), "{error}");
    });
}

#[test]
fn pgbackrest_reads_each_option_as_it_was_written() {
    let program = packages::get("pgbackrest", packages::RequiredProgram::Pgbackrest).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    for value in values().iter().flat_map(|value| [value.clone(), value.replace(char::is_control, "")]) {
        let Ok(line) = pgbackrest_line("compress-type", &value) else { continue };
        std::fs::write(file.path(), format!("[global]\n{line}")).unwrap();
        let mut check = Command::new(&program);
        let (said, error) = run(check.arg("--config").arg(file.path()).args(["--stanza=a", "backup"]));
        let is_read = (said.clone() + &error).contains(&format!("'{value}' is not allowed"));
        assert!(is_read || value.is_empty(), "{value:?}: {said}{error}");
    }
}
