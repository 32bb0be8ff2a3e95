//! Reports what SQL has changed after its declaration was applied, with one command for each way to settle it.

use std::collections::BTreeMap;
use std::path::Path;

use matriarch_api::problem::{Kind, Problem};
use matriarch_config::Declarations;
use matriarch_config::quoting::identifier;
use matriarch_member::problems::Problems;
use matriarch_member::settings::Settings;
use matriarch_postgres::declared::Fact;
use serde_json::{Value, json};

/// Shows the first difference of each role and database, and ends the problems of all others.
pub fn report(problems: &Problems, settings: &Settings, differences: &[Fact]) {
    let file = settings.node.matriarch.settings_file.as_deref();
    let described = differences.iter().rev().map(|fact| describe(&settings.postgres.declared, file, fact));
    let present: BTreeMap<_, _> = described.map(|problem| (problem.topic(), problem)).collect();
    for known in problems.of_kinds(&[Kind::DiffersFromDeclared]) {
        if !present.contains_key(&known.topic()) {
            problems.clear(known.topic());
        }
    }
    for problem in present.into_values() {
        problems.report(problem);
    }
}

/// `file` has the settings, if `edit-config` cannot change them.
fn describe(declared: &Declarations, file: Option<&Path>, fact: &Fact) -> Problem {
    let (path, value) = change_that_keeps(declared, fact);
    let is_plain = |name: &&str| name.chars().all(|it| it.is_ascii_alphanumeric() || "_-".contains(it));
    let (key, text) = (path.join("."), value.to_string());
    let change = if value.is_null() { format!("remove {key}") } else { format!("set {key} to {text}") };
    let keep = match file {
        Some(file) => {
            let place = file.display().to_string();
            format!("{change} in {}", matriarch_config::advice(&place, "the values of the chart"))
        }
        None if path.iter().all(is_plain) && !text.contains('\'') => {
            format!("run matriarchctl edit-config -s '{key}={text}'")
        }
        None => format!("{change} with matriarchctl edit-config"),
    };
    let sql = fact.statement().unwrap_or_default();
    let undo = match fact {
        Fact::Password(role) => {
            let file = declared.roles.get(role).and_then(|it| it.password_file.clone()).unwrap_or_default();
            format!("write a new password into {} on each member", file.display())
        }
        Fact::Database(name) => {
            let owner = declared.databases.get(name).and_then(|it| it.owner.as_deref());
            let owner = owner.map(|owner| format!(" OWNER {}", identifier(owner))).unwrap_or_default();
            format!("run {sql}{owner} on the primary")
        }
        Fact::Extension(database, _) => format!("run {sql} in the database {database}"),
        _ => format!("run {sql} on the primary"),
    };
    let subject = match fact.object() {
        Fact::Role(name) => format!("role {name}"),
        _ => format!("database {}", path.get(1).unwrap_or(&"")),
    };
    Kind::DiffersFromDeclared.of(subject).because(fact, &format!("to keep that, {keep}; or else {undo}"))
}

/// Returns the key and the value with which the declarations no longer say this.
fn change_that_keeps<'a>(declared: &Declarations, fact: &'a Fact) -> (Vec<&'a str>, Value) {
    let without = |list: Option<&Vec<String>>, name: &String| {
        json!(Vec::from_iter(list.into_iter().flatten().filter(|other| *other != name)))
    };
    match fact {
        Fact::Role(role) => (vec!["roles", role], Value::Null),
        Fact::Password(role) => (vec!["roles", role, "password_file"], Value::Null),
        Fact::Limit(role, _) => (vec!["roles", role, "connection_limit"], Value::Null),
        Fact::Member(role, group) => (
            vec!["roles", role, "member_of"],
            without(declared.roles.get(role).map(|it| &it.member_of), group),
        ),
        Fact::Database(name) => (vec!["databases", name], Value::Null),
        Fact::Owner(name, _) => (vec!["databases", name, "owner"], Value::Null),
        Fact::Extension(name, extension) => {
            let listed = declared.databases.get(name).map(|it| &it.extensions);
            (vec!["databases", name, "extensions"], without(listed, extension))
        }
        Fact::Admits(name, role) => match declared.databases.get(name) {
            Some(it) if it.roles.iter().flatten().any(|listed| listed == role) => {
                (vec!["databases", name, "roles"], without(it.roles.as_ref(), role))
            }
            Some(it) if it.owner.as_ref() == Some(role) => (vec!["databases", name, "owner"], Value::Null),
            _ => (vec!["databases", name], Value::Null),
        },
        Fact::Closed(name) => (vec!["databases", name, "roles"], Value::Null),
    }
}

#[cfg(test)]
mod tests {
    use matriarch_config::DeclaredRole;

    use super::*;

    #[test]
    fn a_difference_names_one_command_for_each_way() {
        let role = DeclaredRole { member_of: vec!["a".into(), "007".into()], ..Default::default() };
        let declared = Declarations { roles: [("app".into(), role)].into(), ..Default::default() };
        let problem = describe(&declared, None, &Fact::Member("app".into(), "a".into()));
        assert_eq!((problem.kind, problem.subject.as_str()), (Kind::DiffersFromDeclared, "role app"));
        assert_eq!(
            problem.remedy,
            r#"to keep that, run matriarchctl edit-config -s 'roles.app.member_of=["007"]'; or else run GRANT "a" TO "app" on the primary"#
        );
        assert!(!describe(&declared, None, &Fact::Role("a.b'".into())).remedy.contains(" -s "));
    }
}
