//! Converts key names of older Patroni versions to the current ones before the check.

use crate::tree::{YamlEntry, YamlNode, YamlValue};

/// Renames old keys. A value under the new name takes precedence.
pub(crate) fn rename(tree: &mut YamlNode) {
    if tree.get("name").is_none()
        && let Some(name) = tree.at("postgresql.name").cloned()
    {
        tree.put("name", name);
    }
    let has_authentication = tree.at("postgresql.authentication").is_some();
    let Some(postgresql) = section(tree, "postgresql") else { return };
    postgresql.take("name");
    let old: Vec<(&str, Option<YamlNode>)> = ["replication", "superuser", "pg_rewind"]
        .into_iter()
        .map(|role| {
            let is_login = postgresql.get(role).is_some_and(|node| node.get("username").is_some());
            (role, if is_login { postgresql.take(role) } else { None })
        })
        .collect();
    if has_authentication {
        return;
    }
    for (role, login) in old {
        let Some(login) = login else { continue };
        if role == "pg_rewind" {
            // In old versions this section enabled pg_rewind and contained the superuser.
            let on = YamlNode::text(&login.place, "on");
            if postgresql.get("use_pg_rewind").is_none() {
                postgresql.put("use_pg_rewind", on);
            }
            if postgresql.at("authentication.superuser").is_none() {
                postgresql.put("authentication.superuser", login);
            }
        } else {
            postgresql.put(&format!("authentication.{role}"), login);
        }
    }
}

/// Uses the same name for the etcd section in the environment as in the file.
pub(crate) fn same_etcd(file: &YamlNode, variables: &mut YamlNode) {
    let (from, to) = match (file.get("etcd").is_some(), file.get("etcd3").is_some()) {
        (true, false) => ("etcd3", "etcd"),
        (_, true) => ("etcd", "etcd3"),
        (false, false) => return,
    };
    move_keys(variables, from, to);
}

/// Merges both etcd sections into `etcd3`, whose values take precedence.
pub(crate) fn one_etcd(tree: &mut YamlNode) {
    if let Some(mut old) = tree.take("etcd") {
        if let Some(new) = tree.take("etcd3") {
            old.merge(new);
        }
        tree.put("etcd3", old);
    }
}

fn move_keys(tree: &mut YamlNode, from: &str, to: &str) {
    if let Some(mut moved) = tree.take(from) {
        if let Some(own) = tree.take(to) {
            moved.merge(own);
        }
        tree.put(to, moved);
    }
}

fn section<'a>(tree: &'a mut YamlNode, key: &str) -> Option<&'a mut YamlNode> {
    let YamlValue::Map(entries) = &mut tree.shape else { return None };
    let entry: &mut YamlEntry = entries.iter_mut().find(|e| e.key == key)?;
    Some(&mut entry.node)
}
