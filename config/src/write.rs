//! Writes all YAML of the programs, so that matriarch and Patroni (YAML 1.1) read the same values
//! (docs/src/design.md#patroni). It can also hide secrets.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_saphyr::{FlowMap, FlowSeq, SingleQuoted};

use crate::keys;
use crate::tree::{YamlNode, YamlValue};

/// Converts a value to YAML in block style, with sorted keys and a line break at the end.
#[must_use]
pub fn yaml(value: &impl Serialize) -> String {
    emit(&PatroniStyle { value: &serde_json::to_value(value).unwrap_or_default(), flow: false })
}

/// Converts a value to YAML in flow style, such as `{a: 1, b: [x]}`, without a line break.
#[must_use]
pub fn yaml_line(value: &Value) -> String {
    emit(&PatroniStyle { value, flow: true }).trim_end().to_owned()
}

/// Converts a value to YAML with its keys in their own order. Its texts must be in [`PatroniStyle`].
pub(crate) fn emit(value: &impl Serialize) -> String {
    // The texts have their quotes already, and the rules of YAML 1.2 add none to an IP address. But
    // only the library can quote a key, so a key such as `on` needs the rules of YAML 1.1.
    let yaml_12 = serde_json::to_value(value).is_ok_and(|value| has_plain_keys(&value));
    serialize(value, yaml_12)
}

fn serialize(value: &impl Serialize, yaml_12: bool) -> String {
    let options =
        serde_saphyr::ser_options! { prefer_block_scalars: false, yaml_12: yaml_12, no_lang_directive: true };
    // Text, numbers, lists and maps can always be written.
    serde_saphyr::to_string_with_options(value, options).unwrap_or_default()
}

fn has_plain_keys(value: &Value) -> bool {
    match value {
        Value::Array(list) => list.iter().all(has_plain_keys),
        Value::Object(map) => map.iter().all(|(key, value)| !needs_quotes(key) && has_plain_keys(value)),
        _ => true,
    }
}

/// True if the text needs quotes in YAML 1.1. The library also quotes `10.0.0.1`, which is a float
/// by the grammar. Patroni reads it as text, and scripts expect an address without quotes.
fn needs_quotes(text: &str) -> bool {
    text.parse::<Ipv4Addr>().is_err() && serialize(&text, false).starts_with('"')
}

/// A value whose texts are written as by Patroni: in single quotes if they need quotes.
struct PatroniStyle<'a> {
    value: &'a Value,
    flow: bool,
}

impl Serialize for PatroniStyle<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let styled = |value| Self { value, flow: self.flow };
        match self.value {
            Value::Array(list) => {
                let list: Vec<_> = list.iter().map(styled).collect();
                if self.flow { FlowSeq(list).serialize(serializer) } else { list.serialize(serializer) }
            }
            Value::Object(map) => {
                let map: BTreeMap<_, _> = map.iter().map(|(key, value)| (key, styled(value))).collect();
                if self.flow { FlowMap(map).serialize(serializer) } else { map.serialize(serializer) }
            }
            Value::String(text) if takes_single_quotes(text, self.flow) => {
                SingleQuoted(text).serialize(serializer)
            }
            other => other.serialize(serializer),
        }
    }
}

/// True if the text needs quotes, and has no character that must be escaped. In flow style Patroni
/// also needs quotes for `?`, and writes them for `:`.
fn takes_single_quotes(text: &str, flow: bool) -> bool {
    (needs_quotes(text) || flow && text.contains([',', '[', ']', '{', '}', '?', ':']))
        && serde_saphyr::to_string(&SingleQuoted(text)).is_ok()
}

impl Serialize for YamlNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.shape {
            YamlValue::List(list) => serializer.collect_seq(list),
            YamlValue::Map(entries) => serializer.collect_map(entries.iter().map(|e| (&e.key, &e.node))),
            YamlValue::Null | YamlValue::Text { .. } => {
                PatroniStyle { value: &self.exact_json(), flow: false }.serialize(serializer)
            }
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

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::yaml::{YamlSource, parse, yaml_value};

    fn read(text: &str) -> YamlNode {
        parse(text, &YamlSource::Variable(Arc::from("TEST"))).unwrap().0
    }

    #[test]
    fn what_is_written_reads_as_the_same() {
        let text = "a: 'on'\nb: on\nc: '5'\nd: 5\ne: [x, {f: '#g', h: []}, [1, 2]]\ni: {}\nj: \"two\\nlines\"\n\
                    k: 127.0.0.1:80\nl: '-- - x'\nm: ~\nn: 0644\no: 1.50\n'p q': 'null'\nr: ''\ns: '1e3'\n";
        let tree = read(text);
        // Words such as `on` and numbers such as `0644` keep their text, in quotes.
        assert_eq!(read(&emit(&tree)).exact_json(), tree.exact_json());
    }

    /// P174: the expected text is the output of Patroni's `yaml.safe_dump` for the same document.
    #[test]
    fn a_configuration_looks_as_patroni_prints_it() {
        let value = json!({
            "ttl": 30, "host": "10.0.0.1", "empty": {}, "none": null, "list": [], "slots": {"a": {"type": "physical"}},
            "postgresql": {
                "parameters": {"max_connections": 50, "log_line_prefix": "%m [%p]: ", "hot_standby": "on",
                    "x.y": "1.10", "fillfactor": 0.9, "archive": "cp '%p' /b/%f", "tab": "a\tb"},
                "pg_hba": ["local all all trust", "host all all ::1/128 md5", "# note"],
                "use_pg_rewind": true
            },
            "nested": [[1, 2], [{"a": 1, "b": [2]}]]
        });
        let expected = "\
empty: {}
host: 10.0.0.1
list: []
nested:
- - 1
  - 2
- - a: 1
    b:
    - 2
none: null
postgresql:
  parameters:
    archive: cp '%p' /b/%f
    fillfactor: 0.9
    hot_standby: 'on'
    log_line_prefix: '%m [%p]: '
    max_connections: 50
    tab: \"a\\tb\"
    x.y: '1.10'
  pg_hba:
  - local all all trust
  - host all all ::1/128 md5
  - '# note'
  use_pg_rewind: true
slots:
  a:
    type: physical
ttl: 30
";
        assert_eq!(yaml(&value), expected);
    }

    #[test]
    fn texts_that_yaml_1_1_reads_as_another_type_are_quoted() {
        for text in ["on", "No", "~", "", "1:30", "0755", "0x1F", "1_000", "1.10", "2026-01-31", "=", "<<"] {
            assert_eq!(yaml(&json!({text: text})), format!("\"{text}\": '{text}'\n"));
            assert_eq!(yaml(&[text]), format!("- '{text}'\n"));
        }
    }

    #[test]
    fn tags_on_one_line() {
        let tags = json!({"datacenter": "dc1", "clonefrom": true, "s": "no", "u": ["a, b", "c?"]});
        assert_eq!(yaml_line(&tags), "{clonefrom: true, datacenter: dc1, s: 'no', u: ['a, b', 'c?']}");
    }

    proptest! {
        #[test]
        fn every_text_reads_as_the_same(text in "[ -~\n\té]{0,6}|[-+0-9:._exo]{1,6}", is_key: bool) {
            let key = if is_key { text.as_str() } else { "key" };
            let value = json!({"list": [text, {key: text}]});
            prop_assert_eq!(&yaml_value(&yaml(&value)).unwrap(), &value);
            prop_assert_eq!(&yaml_value(&yaml_line(&value)).unwrap(), &value);
        }
    }

    #[test]
    fn secrets_are_covered_wherever_they_stand() {
        let mut tree = read(
            "etcd3: {url: 'https://root:pw1@db/x', password: pw2}\nbootstrap: {own: {api_token: pw3}}\n\
             postgresql: {authentication: {superuser: {username: postgres, password: pw4}}}\nraft: {password: 5}\n\
             backup: {options: {repo1-cipher-pass: pw6, repo1-azure-key: pw7}}\nmatriarch: {event_webhook: 'https://h/pw8'}\n",
        );
        hide_secrets(&mut tree, "covered");
        let shown = emit(&tree);
        assert!(!shown.contains("pw") && !shown.contains('5'), "{shown}");
        assert!(shown.contains("https://covered@db/x") && shown.contains("username: postgres"), "{shown}");
    }
}
