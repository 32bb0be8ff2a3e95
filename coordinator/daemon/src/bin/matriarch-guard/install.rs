//! Installs and removes the guard. Both can be repeated safely. Files that the guard did not write
//! are not changed.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use rustix::fs::{AtFlags, CWD, unlinkat};

use crate::node::GuardedNode;
use crate::paths::{InstallRoot, MARK, TOOLS};

/// Installs the guard on this host for the node of a configuration.
///
/// # Errors
/// If the configuration is invalid, another file is in the way, or a write fails.
pub fn install(place: &InstallRoot, config: &Path) -> anyhow::Result<ExitCode> {
    let node = GuardedNode::of(config)?;
    let program = std::env::current_exe().context("where this program is")?;
    if place.root == Path::new("/")
        && let Some(unsafe_path) = replaceable(&program)
    {
        bail!(
            "{} can be changed by users other than root, and every login shell, root's too, would run {}: install the program in \
             /usr/bin first; nothing was changed",
            unsafe_path.display(),
            program.display()
        );
    }
    let files = files(place, &program)?;
    for (path, _, _) in &files {
        if !is_ours(path)? {
            bail!("{} is not the guard's: move it away first; nothing was changed", path.display());
        }
    }
    let node_file = (place.nodes().join(node.file()), serde_json::to_string_pretty(&node)? + "\n", 0o644);
    for (path, text, mode) in files.into_iter().chain([node_file]) {
        write_atomically(&path, &text, mode).with_context(|| format!("write {}", path.display()))?;
    }
    println!("{} of {} is guarded in every new login shell", node.name, node.scope);
    if node.closed {
        println!(
            "its REST interface answers only clients with a certificate, and the prompt has none: its role will be shown as UNKNOWN"
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// The program, or the nearest directory above it, that other users than root can replace.
fn replaceable(program: &Path) -> Option<PathBuf> {
    let is_replaceable = |path: &&Path| {
        fs::metadata(path).is_ok_and(|found| {
            // In a sticky directory, other users cannot replace files of root.
            let writable = found.mode() & 0o022 != 0 && found.mode() & 0o1000 == 0;
            found.uid() != 0 || writable
        })
    };
    program.ancestors().find(is_replaceable).map(Path::to_owned)
}

/// Removes everything that `install` has written.
///
/// # Errors
/// If something cannot be removed.
pub fn remove(place: &InstallRoot) -> anyhow::Result<ExitCode> {
    let mut paths: Vec<PathBuf> = TOOLS.iter().map(|tool| place.bin().join(tool)).collect();
    paths.push(place.profile());
    let mut foreign = Vec::new();
    for path in paths {
        if !is_ours(&path)? {
            foreign.push(path);
        } else if path.exists() {
            fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
        }
    }
    if let Ok(entries) = fs::read_dir(place.nodes()) {
        for path in entries.flatten().map(|entry| entry.path()) {
            if path.extension().is_some_and(|extension| extension == "json") {
                fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
            }
        }
    }
    for folder in place.folders() {
        // The kernel refuses this if the directory is not empty.
        let _ = unlinkat(CWD, &folder, AtFlags::REMOVEDIR);
    }
    for path in foreign {
        println!("{} is not the guard's and stays", path.display());
    }
    println!("the guard is removed; shells that are open keep its PATH until they end");
    Ok(ExitCode::SUCCESS)
}

/// Returns true if the file does not exist or was written by the guard.
pub fn is_ours(path: &Path) -> anyhow::Result<bool> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).with_context(|| path.display().to_string()),
        Ok(found) if !found.is_file() => Ok(false),
        Ok(_) => {
            let bytes = fs::read(path).with_context(|| path.display().to_string())?;
            Ok(String::from_utf8_lossy(&bytes).contains(MARK))
        }
    }
}

type InstalledFile = (PathBuf, String, u32);

fn files(place: &InstallRoot, program: &Path) -> anyhow::Result<Vec<InstalledFile>> {
    let quote = |path: &Path| -> anyhow::Result<String> {
        let text = path.to_str().with_context(|| format!("{} is not text", path.display()))?;
        Ok(shlex::try_quote(text)?.into_owned())
    };
    let (program, root, bin) = (quote(program)?, quote(&place.root)?, quote(&place.bin())?);
    let mut files = Vec::new();
    for tool in TOOLS {
        // If matriarch is removed, `rm` must still work.
        let text = format!(
            "#!/bin/sh\n{MARK}: refuses data directories, is {tool} otherwise.\n\
             [ -x {program} ] && exec {program} --shim {tool} {root} \"$@\"\n\
             echo \"matriarch guard: {program} is gone, so nothing is guarded\" >&2\n\
             exec /bin/{tool} \"$@\"\n"
        );
        files.push((place.bin().join(tool), text, 0o755));
    }
    let profile = format!(
        "{MARK}: rm and mv that refuse data directories, and the role before the prompt.\n\
         case \"$PATH\" in\n  {bin}:*) ;;\n  *) PATH={bin}:\"$PATH\"; export PATH ;;\nesac\n\
         case $- in\n  *i*) [ -x {program} ] && {program} motd --root {root} ;;\nesac\n\
         if [ -n \"$BASH_VERSION\" ] && [ -x {program} ]; then\n\
         \x20 __matriarch_role() {{ {program} prompt --root {root} 2>/dev/null || printf 'UNKNOWN '; }}\n\
         \x20 # At every prompt, because what runs after this file may set PS1 anew.\n\
         \x20 __matriarch_prompt() {{ case \"$PS1\" in *__matriarch_role*) ;; *) PS1='$(__matriarch_role)'\"$PS1\" ;; esac; }}\n\
         \x20 case \"$PROMPT_COMMAND\" in\n\
         \x20   *__matriarch_prompt*) ;;\n\
         \x20   *) PROMPT_COMMAND=\"__matriarch_prompt${{PROMPT_COMMAND:+; $PROMPT_COMMAND}}\" ;;\n\
         \x20 esac\n\
         fi\n"
    );
    files.push((place.profile(), profile, 0o644));
    Ok(files)
}

/// Writes a file atomically.
fn write_atomically(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(|folder| !folder.exists()).collect();
    for folder in missing.into_iter().rev() {
        fs::create_dir(folder)?;
        // With the umask 077, other users would not find the guard, and would run the real `rm`.
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755))?;
    }
    let temporary = path.with_extension("matriarch-new");
    fs::write(&temporary, text)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(mode))?;
    rustix::fs::rename(&temporary, path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_others_can_replace_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("guard");
        fs::write(&program, "").unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(replaceable(&program), Some(program));
        assert_eq!(replaceable(Path::new("/bin/sh")), None);
    }
}
