//! `show-config` and `edit-config`: show and change the settings of the cluster.

use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, bail};
use matriarch_api::change::log::ChangeLog;
use matriarch_api::change::{IfIgnored, check};
use matriarch_config::change::{edit, keep_database_members};
use matriarch_config::{patch, text_file, yaml};
use serde_json::{Map, Value};

use crate::cli::EditConfigArgs;
use crate::cluster::{ClusterAccess, change_settings};
use crate::output::prompt::say;
use crate::output::{prompt, report};

const UNREADABLE: &str =
    "the settings in the store cannot be read: write them anew with edit-config --replace FILE";

/// `show-config`.
///
/// # Errors
/// If the store cannot be read.
pub async fn show(access: &ClusterAccess) -> anyhow::Result<()> {
    match access.settings_document().await? {
        Some(document) if !document.is_object() => bail!("{UNREADABLE}"),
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
    if !before.is_object() && args.replace.is_none() {
        bail!("{UNREADABLE}");
    }
    let of_options = changed(&before, args)?;
    // A person who has seen the settings, or gives all of them, must get exactly these.
    let may_merge =
        of_options.is_some() && args.replace.is_none() && args.before.is_none() && args.force.force;
    let after = match (args.before, of_options) {
        (Some(number), _) => ChangeLog::read(access.store()).await?.settings_before(number, &before)?,
        (None, Some(after)) => after,
        (None, None) => in_editor(&before, access.cluster())?,
    };
    if !after.is_object() {
        bail!("settings are a YAML mapping such as \"ttl: 30\": nothing was changed");
    }
    if before == after {
        return if args.quiet { Ok(()) } else { say("Not changed") };
    }
    check::check(&view, &after, IfIgnored::Refuse)?;
    let is_paused = |settings: &Value| settings.get("pause").is_some_and(matriarch_config::quantity::is_on);
    if args.replace.is_some() && is_paused(&before) && !is_paused(&after) {
        say("This ends the pause, because the new settings do not have it.")?;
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
    let command =
        args.before.map_or_else(|| "edit-config".to_owned(), |it| format!("edit-config --before {it}"));
    let verdict = match may_merge {
        true => change_settings::send_merging(access, view, after, &command).await?,
        false => change_settings::send(access, &view, after, &command).await?,
    };
    say("Configuration changed")?;
    change_settings::tell(&verdict, args.detailed_exit_code)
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
    after.iter_mut().for_each(|document| keep_database_members(before, document));
    let parameters = args.pg.iter().map(|pair| format!("postgresql.parameters.{}", pair.trim_start()));
    for pair in args.set.iter().cloned().chain(parameters) {
        let Some((path, text)) = pair.split_once('=') else {
            bail!("Invalid parameter setting {pair}: write it as key=value");
        };
        let (path, document) = (path.trim(), after.get_or_insert_with(|| before.clone()));
        edit::set(document, path, text).with_context(|| match text.trim() {
            "" => "nothing was changed".to_owned(),
            _ => {
                format!("the value of {path} is not YAML; put strings in quotes, as in -s '{path}=\"TEXT\"'")
            }
        })?;
    }
    Ok(after)
}

fn read_file(file: &str) -> anyhow::Result<Value> {
    let text = if file == "-" {
        text_file::read_from(std::io::stdin().lock())
    } else {
        text_file::read(file.as_ref())
    };
    let value = edit::read_patch(&text.with_context(|| format!("{file} cannot be read"))?, file)?;
    if !value.is_object() {
        bail!("{file} holds no settings: they are a YAML mapping such as \"ttl: 30\"");
    }
    Ok(value)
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
    let text = text_file::read(&path);
    let _ = std::fs::remove_file(&path);
    match edited {
        None => bail!("no editor was found: set EDITOR, or use --set, --pg, --apply or --replace"),
        Some(Ok(())) => {}
        Some(Err(error)) => return Err(error.context("nothing was changed")),
    }
    edit::read_patch(&text.with_context(|| format!("{} cannot be read back", path.display()))?, "text")
        .context("the edited text cannot be used, so nothing was changed")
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

    fn parse(text: &str) -> anyhow::Result<Value> {
        Ok(edit::read_patch(text, "text")?)
    }

    /// P175: paths with dots create sections, null removes them, and parameter names keep their
    /// dots.
    #[test]
    fn values_are_put_at_paths() {
        let mut document = json!({"ttl": 30, "postgresql": {"parameters": {"a.b": 1}}, "x": {"y": {"z": 1}}});
        let pairs = [
            ("ttl", "20"),
            ("postgresql.parameters.c.d", "'on'"),
            ("postgresql.parameters.a.b", ""),
            ("x.y.z", "null"),
            ("new.deep", "[1]"),
        ];
        for (path, text) in pairs {
            edit::set(&mut document, path, text).unwrap();
        }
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
