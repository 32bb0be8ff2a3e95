//! `show-config` and `edit-config`: show and change the dynamic configuration. If it was changed by
//! another user in the meantime, nothing is written.

use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use http::Method;
use matriarch_config::{ClusterConfig, patch, yaml};
use matriarch_dcs::Revision;
use serde_json::{Map, Value};

use crate::cli::EditConfigArgs;
use crate::cluster::members::leader_first;
use crate::cluster::{ClusterAccess, input_file, select};
use crate::output::prompt::say;
use crate::output::{prompt, report};

/// Timeout for a member to test new settings with its PostgreSQL.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// `show-config`.
///
/// # Errors
/// If the store cannot be read.
pub async fn show(access: &ClusterAccess) -> anyhow::Result<()> {
    match access.settings_document().await? {
        Some(document) => report::result(|| document.clone(), yaml(&document)),
        None => bail!(
            "cluster {} has no settings in the store: it was never bootstrapped, or its name is wrong",
            access.cluster()
        ),
    }
}

/// `edit-config`.
///
/// # Errors
/// If the change could not be written.
pub async fn edit(access: &ClusterAccess, args: &EditConfigArgs) -> anyhow::Result<()> {
    let view = access.view().await?;
    let Some(config) = view.config.clone() else {
        bail!(
            "The config key does not exist in the cluster {}: it was never bootstrapped, or its name is wrong",
            access.cluster()
        );
    };
    let before = config.value;
    let mut after = match changed(&before, args)? {
        Some(after) => after,
        None => in_editor(&before, access.cluster())?,
    };
    if !after.is_object() {
        bail!("settings are a YAML mapping such as \"ttl: 30\": nothing was changed");
    }
    if before == after {
        return if args.quiet { Ok(()) } else { say("Not changed") };
    }
    if let Some(refusal) = matriarch_api::keeps_protection(&view, &after) {
        bail!("{refusal}");
    }
    let problem = ClusterConfig::new_problem(&before, &after)
        .or_else(|| matriarch_api::exceeds_pgbouncer(&view, &after));
    if let Some(problem) = problem.or_else(|| matriarch_api::exceeds_memory(&view, &after)) {
        bail!("{problem}");
    }
    for (name, suggestion) in mistyped(&before, &after) {
        prompt::note(format!(
            "Postgres has no parameter {name}, so members ignore it: did you mean {suggestion}?"
        ));
    }
    if !args.quiet {
        show_difference(&yaml(&before), &yaml(&after))?;
    }
    let from_stdin = [&args.apply, &args.replace].into_iter().flatten().any(|file| file == "-");
    if from_stdin && !args.force.force {
        bail!("Use --force option to apply changes: standard input was already read, so you cannot be asked");
    }
    if !args.force.force && !prompt::confirm("Apply these changes?")? {
        bail!("nothing was changed");
    }
    if !through_a_member(access, &after, config.revision).await? {
        matriarch_api::record_promotion(&view, &mut after);
        if !access.write_settings(&after, config.revision).await? {
            bail!("Config modification aborted due to concurrent changes: look at show-config and try again");
        }
    }
    say("Configuration changed")
}

/// Writes the settings through a member, which first tests them with its PostgreSQL, refuses invalid
/// ones, and logs who has changed them. Returns false if no member can write.
async fn through_a_member(access: &ClusterAccess, after: &Value, revision: Revision) -> anyhow::Result<bool> {
    let current = access.view().await?.config.map(|config| config.revision);
    if current != Some(revision) {
        return Ok(false);
    }
    let seen = access.read_state().await?;
    for member in leader_first(&seen) {
        let Ok(url) = select::api_url(member) else { continue };
        match access.rest().ask(url, Method::PUT, "config", Some(after), TEST_TIMEOUT).await {
            Ok(answer) if answer.code == 200 => return Ok(true),
            Ok(answer) if answer.code < 500 => {
                let why = answer.body.trim().trim_end_matches("; nothing was changed");
                bail!("{why}{}; nothing was changed", answer.advice())
            }
            // It has no access to the store at the moment.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(false)
}

/// Returns new parameters that PostgreSQL does not know, with the probably correct name.
fn mistyped<'a>(before: &Value, after: &'a Value) -> Vec<(&'a str, &'static str)> {
    let parameters =
        |document: &'a Value| document.pointer("/postgresql/parameters").and_then(Value::as_object);
    let is_new =
        |name: &str| before.pointer("/postgresql/parameters").and_then(|known| known.get(name)).is_none();
    let new =
        parameters(after).into_iter().flatten().map(|(name, _)| name.as_str()).filter(|name| is_new(name));
    new.filter_map(|name| Some((name, matriarch_config::postgres_parameters::similar_name(name)?))).collect()
}

/// Applies the command line options to the settings. Returns `None` if there are no such options.
fn changed(before: &Value, args: &EditConfigArgs) -> anyhow::Result<Option<Value>> {
    let mut after = None;
    if let Some(file) = &args.replace {
        let mut empty = Value::Object(Map::new());
        patch::merge(&mut empty, &read_file(file)?);
        after = Some(empty);
    }
    if let Some(file) = &args.apply {
        let mut document = after.unwrap_or_else(|| before.clone());
        patch::merge(&mut document, &read_file(file)?);
        after = Some(document);
    }
    let parameters = args.pg.iter().map(|pair| format!("postgresql.parameters.{}", pair.trim_start()));
    for pair in args.set.iter().cloned().chain(parameters) {
        let Some((path, text)) = pair.split_once('=') else {
            bail!("Invalid parameter setting {pair}: write it as key=value");
        };
        let value = parse(text).with_context(|| {
            format!(
                "the value of {0} is not YAML; put strings in quotes, as in -s '{0}=\"TEXT\"'",
                path.trim()
            )
        })?;
        let keys: Vec<&str> = path.trim().split('.').collect();
        let document = after.get_or_insert_with(|| before.clone());
        put(document, &keys, value, &[]);
    }
    Ok(after)
}

/// Sets the value at a path. null removes it, and also sections that become empty.
fn put(section: &mut Value, path: &[&str], value: Value, parent_path: &[&str]) {
    // Names of PostgreSQL parameters can contain dots.
    let joined = (parent_path == ["postgresql", "parameters"]).then(|| path.join("."));
    let (key, rest) = match (&joined, path) {
        (Some(name), _) => (name.as_str(), [].as_slice()),
        (None, [key, rest @ ..]) => (*key, rest),
        (None, []) => return,
    };
    if !section.is_object() {
        *section = Value::Object(Map::new());
    }
    let Some(fields) = section.as_object_mut() else { return };
    if rest.is_empty() {
        if value.is_null() {
            fields.remove(key);
        } else {
            fields.insert(key.to_owned(), value);
        }
        return;
    }
    let inner = fields.entry(key).or_insert_with(|| Value::Object(Map::new()));
    let inner_path: Vec<&str> = parent_path.iter().copied().chain([key]).collect();
    put(inner, rest, value, &inner_path);
    if inner.as_object().is_some_and(Map::is_empty) {
        fields.remove(key);
    }
}

fn read_file(file: &str) -> anyhow::Result<Value> {
    let value = parse(&input_file::read(Path::new(file))?).with_context(|| format!("{file} is not YAML"))?;
    if !value.is_object() {
        bail!("{file} holds no settings: they are a YAML mapping such as \"ttl: 30\"");
    }
    Ok(value)
}

/// Reads a YAML value. An empty text is null.
fn parse(text: &str) -> anyhow::Result<Value> {
    if text.trim().is_empty() {
        return Ok(Value::Null);
    }
    Ok(matriarch_config::yaml_value(text)?)
}

fn in_editor(before: &Value, cluster: &str) -> anyhow::Result<Value> {
    let editor = std::env::var("EDITOR").ok().filter(|editor| !editor.is_empty());
    let choices = editor.into_iter().chain(["editor".to_owned(), "vi".to_owned()]);
    // Only this user may read the file, because the settings can contain secrets.
    let suffix = matriarch_api::identity::random().context("the system provides no random numbers")?;
    let name = format!("{}-config-{suffix:032x}.yaml", cluster.replace('/', "_"));
    let path = std::env::temp_dir().join(name);
    let mut file = std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .with_context(|| format!("{} cannot be written", path.display()))?;
    file.write_all(yaml(before).as_bytes())
        .with_context(|| format!("{} cannot be written", path.display()))?;
    drop(file);
    let edited = choices.into_iter().find_map(|editor| run_editor(&editor, &path));
    let text = std::fs::read_to_string(&path);
    let _ = std::fs::remove_file(&path);
    match edited {
        None => bail!("no editor was found: set EDITOR, or use --set, --pg, --apply or --replace"),
        Some(Ok(())) => {}
        Some(Err(error)) => return Err(error.context("nothing was changed")),
    }
    parse(&text.with_context(|| format!("{} cannot be read back", path.display()))?)
        .context("the edited text is not valid YAML, so nothing was changed")
}

/// Runs the editor. Returns `None` if it is not installed.
fn run_editor(editor: &str, path: &Path) -> Option<anyhow::Result<()>> {
    let mut words = editor.split_whitespace();
    let mut command = std::process::Command::new(words.next()?);
    match command.args(words).arg(path).status() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => Some(Err(error).with_context(|| format!("{editor} cannot be started"))),
        Ok(status) if status.success() => Some(Ok(())),
        Ok(status) => Some(Err(anyhow::anyhow!("Editor exited with {status}"))),
    }
}

fn show_difference(before: &str, after: &str) -> anyhow::Result<()> {
    let difference = similar::TextDiff::from_lines(before, after);
    let unified = difference.unified_diff().context_radius(3).header("", "").to_string();
    let coloured = std::io::stdout().is_terminal();
    for line in unified.lines() {
        let line = match line {
            "---" | "--- " => "--- ",
            "+++" | "+++ " => "+++ ",
            line => line,
        };
        let colour = match line.as_bytes().first() {
            Some(b'+') => "32",
            Some(b'-') => "31",
            Some(b'@') => "36",
            _ => "",
        };
        if coloured && !colour.is_empty() {
            prompt::say_with_escapes(format!("\u{1b}[{colour}m{}\u{1b}[0m", prompt::printable(line)))?;
        } else {
            say(line)?;
        }
    }
    Ok(())
}
#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// P175: paths with dots create sections, null removes them, and parameter names keep their
    /// dots.
    #[test]
    fn values_are_put_at_paths() {
        let mut document = json!({"ttl": 30, "postgresql": {"parameters": {"a.b": 1}}, "x": {"y": {"z": 1}}});
        put(&mut document, &["ttl"], json!(20), &[]);
        put(&mut document, &["postgresql", "parameters", "c", "d"], json!("on"), &[]);
        put(&mut document, &["postgresql", "parameters", "a", "b"], Value::Null, &[]);
        put(&mut document, &["x", "y", "z"], Value::Null, &[]);
        put(&mut document, &["new", "deep"], json!([1]), &[]);
        assert_eq!(
            document,
            json!({"ttl": 20, "postgresql": {"parameters": {"c.d": "on"}}, "new": {"deep": [1]}})
        );
    }

    /// P175: YAML 1.1, as in Patroni's option.
    #[test]
    fn permissions_are_octal() {
        assert_eq!(parse("0770").unwrap(), json!(0o770));
        assert_eq!(parse("{mode: 0640}").unwrap(), json!({"mode": 0o640}));
        assert_eq!(parse("770").unwrap(), json!(770));
    }

    /// P175: a text that `show-config` prints without quotes is read as the same text.
    #[test]
    fn printed_settings_are_read_as_the_same() {
        let document = json!({
            "a": ["y", "n", "12e3", "1.5e3", "on", "12", "0640", "", "a: b"],
            "postgresql": {"parameters": {"x": true, "y": "off", "z": 1.5, "n": 12}}
        });
        assert_eq!(parse(&yaml(&document)).unwrap(), document);
        assert_eq!(
            parse("{parameters: {x: on, y: 1.10}}").unwrap(),
            json!({"parameters": {"x": true, "y": 1.1}})
        );
        assert!(parse("a: 1\na: 2").is_err());
    }

    /// P175: `--apply` merges like PATCH.
    #[test]
    fn files_are_merged() {
        let mut document = json!({"ttl": 30, "a": {"b": 1, "c": 2}, "d": {"e": 1}});
        patch::merge(&mut document, &json!({"ttl": null, "a": {"b": null, "f": 3}, "d": 4}));
        assert_eq!(document, json!({"a": {"c": 2, "f": 3}, "d": 4}));
    }
}
