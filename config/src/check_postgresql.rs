//! Checks the parameters and access rules in a section `postgresql`. Reports values that Postgres
//! cannot read.

use crate::problem::Problem;
use crate::tree::YamlNode;
use crate::{hba, managed_parameters, postgres_parameters};

const ROLES: [&str; 4] = ["", "_primary", "_replica", "_standby_leader"];

/// All values below `base` (for example `postgresql`) that Postgres cannot read.
pub(crate) fn problems(tree: &YamlNode, base: &str) -> Vec<Problem> {
    let mut problems = Vec::new();
    let sections = ROLES.iter().map(|role| format!("{base}.parameters{role}"));
    for path in sections.chain([format!("{base}.recovery_conf")]) {
        for entry in tree.at(&path).map(YamlNode::entries).unwrap_or_default() {
            let Some(value) = entry.node.as_text() else { continue };
            // Parameters that matriarch sets itself were already reported.
            if managed_parameters::find(&entry.key.to_ascii_lowercase())
                .is_some_and(|managed| managed.default.is_empty())
            {
                continue;
            }
            // In the section for all roles, misspelt names are reported elsewhere.
            if !path.ends_with(".parameters") {
                problems.extend(postgres_parameters::mistyped(
                    &entry.node.place,
                    &format!("{path}.{}", entry.key),
                    &entry.key,
                ));
            }
            if let Some((found, advice)) = postgres_parameters::refusal(&entry.key, value) {
                problems.push(Problem::error(
                    &entry.node.place,
                    &format!("{path}.{}", entry.key),
                    found,
                    advice,
                ));
            }
        }
    }
    for role in ROLES {
        let path = format!("{base}.pg_hba{role}");
        let lines = tree.at(&path).and_then(YamlNode::as_list).unwrap_or_default();
        for (index, line) in lines.iter().enumerate() {
            if let Some(found) = line.as_text().and_then(hba::refusal) {
                let found = format!("cannot be read by Postgres: line {} {found}", index + 1);
                problems.push(Problem::error(&line.place, &path, found, "correct it"));
            }
        }
    }
    problems
}
