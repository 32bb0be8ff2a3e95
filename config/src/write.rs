//! Writes YAML that matriarch and Patroni read as the same values. It can also hide secrets.

use serde::{Serialize, Serializer};

use crate::keys;
use crate::tree::{YamlNode, YamlValue};

/// Converts a value to YAML in block style.
#[must_use]
pub fn yaml(value: &impl Serialize) -> String {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    // Text, numbers, lists and maps can always be written.
    serde_saphyr::to_string_with_options(value, options).unwrap_or_default()
}

impl Serialize for YamlNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.shape {
            YamlValue::List(list) => serializer.collect_seq(list),
            YamlValue::Map(entries) => serializer.collect_map(entries.iter().map(|e| (&e.key, &e.node))),
            YamlValue::Null | YamlValue::Text { .. } => self.exact_json().serialize(serializer),
        }
    }
}

/// Replaces every secret by `cover`.
pub(crate) fn hide_secrets(tree: &mut YamlNode, mask: &str) {
    walk(tree, &mut Vec::new(), mask);
}

fn walk(node: &mut YamlNode, path: &mut Vec<String>, mask: &str) {
    match &mut node.shape {
        YamlValue::Map(list) => {
            for entry in list {
                path.push(entry.key.clone());
                walk(&mut entry.node, path, mask);
                path.pop();
            }
        }
        YamlValue::List(list) => list.iter_mut().for_each(|item| walk(item, path, mask)),
        YamlValue::Text { text, plain } if is_secret(path) => (*text, *plain) = (mask.to_owned(), false),
        YamlValue::Text { text, .. } => {
            if let Some(masked) = without_login(text, mask) {
                *text = masked;
            }
        }
        YamlValue::Null => {}
    }
}

/// Secrets are found in the table of keys. In sections with the operator's own keys, they are found
/// by name.
fn is_secret(path: &[String]) -> bool {
    let parts: Vec<&str> = path.iter().map(String::as_str).collect();
    let by_name = parts.last().is_some_and(|name| {
        let name = name.to_ascii_lowercase();
        // pgBackRest has `repo1-cipher-pass` and `repo1-s3-key`. The path of a webhook often is its token.
        ["password", "passphrase", "secret", "token", "-pass", "-key", "webhook"]
            .iter()
            .any(|word| name.ends_with(word))
    });
    by_name || keys::find(&parts).is_some_and(|key| key.kind.is_secret())
}

/// Replaces the login in a URL by `cover`. `None` if the URL has no login.
fn without_login(text: &str, mask: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let host = rest.split('/').next().unwrap_or(rest);
    let (_, after) = host.rsplit_once('@')?;
    let path = rest.get(host.len()..).unwrap_or_default();
    Some(format!("{scheme}://{mask}@{after}{path}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::yaml::{YamlSource, parse};

    fn read(text: &str) -> YamlNode {
        parse(text, &YamlSource::Variable(Arc::from("TEST"))).unwrap().0
    }

    #[test]
    fn what_is_written_reads_as_the_same() {
        let text = "a: 'on'\nb: on\nc: '5'\nd: 5\ne: [x, {f: '#g', h: []}, [1, 2]]\ni: {}\nj: \"two\\nlines\"\n\
                    k: 127.0.0.1:80\nl: '-- - x'\nm: ~\nn: 0644\no: 1.50\n'p q': 'null'\nr: ''\ns: '1e3'\n";
        let tree = read(text);
        // Words such as `on` and numbers such as `0644` keep their text, in quotes.
        assert_eq!(read(&yaml(&tree)).exact_json(), tree.exact_json());
    }

    #[test]
    fn secrets_are_covered_wherever_they_stand() {
        let mut tree = read(
            "etcd3: {url: 'https://root:pw1@db/x', password: pw2}\nbootstrap: {own: {api_token: pw3}}\n\
             postgresql: {authentication: {superuser: {username: postgres, password: pw4}}}\nraft: {password: 5}\n\
             backup: {options: {repo1-cipher-pass: pw6, repo1-azure-key: pw7}}\nmatriarch: {event_webhook: 'https://h/pw8'}\n",
        );
        hide_secrets(&mut tree, "covered");
        let shown = yaml(&tree);
        assert!(!shown.contains("pw") && !shown.contains('5'), "{shown}");
        assert!(shown.contains("https://covered@db/x") && shown.contains("username: postgres"), "{shown}");
    }
}
