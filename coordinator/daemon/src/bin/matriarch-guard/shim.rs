//! Replaces `rm` and `mv`: refuses operations on protected paths, otherwise runs the real tool with
//! the same arguments.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::node::{self, ProtectedPath};
use crate::path_match::{interpretations, is_in, overlaps};
use crate::paths::InstallRoot;

/// Exit status of `rm` and `mv` on errors.
const REFUSED: u8 = 1;
/// Exit status of a shell if a program is not found.
const NOT_FOUND: u8 = 127;

/// The parsed arguments.
#[derive(Debug, Default)]
struct ShimArgs {
    operands: Vec<OsString>,
    /// `mv -t DIR`.
    into: Option<OsString>,
    /// `mv -T`.
    no_target_dir: bool,
}

/// Refuses the operation, or replaces this process with the real tool.
pub fn run(place: &InstallRoot, tool: &OsStr, given: &[OsString]) -> ExitCode {
    let (nodes, broken) = node::all(place);
    for file in broken {
        eprintln!(
            "matriarch guard: {} cannot be read, so what it names is not guarded: run matriarch guard install again",
            file.display()
        );
    }
    let protected: Vec<ProtectedPath> = nodes.iter().flat_map(node::GuardedNode::protected_paths).collect();
    let strict = std::env::var_os("POSIXLY_CORRECT").is_some();
    let parsed = parse_args(given, tool == "mv", strict);
    let refusal =
        if tool == "mv" { check_mv(&parsed, &protected) } else { check_rm(&parsed.operands, &protected) };
    if let Some((operand, protected)) = refusal {
        eprintln!(
            "{}: refused: {} is, contains or is inside {} {}; nothing was changed. Use `{}` instead",
            tool.display(),
            operand.display(),
            protected.what,
            protected.path.display(),
            protected.instead
        );
        return ExitCode::from(REFUSED);
    }
    let Some(real) = real_tool(place, tool) else {
        eprintln!("matriarch guard: there is no {} in PATH besides the guard's", tool.display());
        return ExitCode::from(NOT_FOUND);
    };
    let error = Command::new(&real).arg0(tool).args(given).exec();
    eprintln!("matriarch guard: {}: {error}", real.display());
    ExitCode::from(NOT_FOUND - 1)
}

fn check_rm<'a>(
    operands: &[OsString],
    protected: &'a [ProtectedPath],
) -> Option<(PathBuf, &'a ProtectedPath)> {
    for operand in operands {
        let paths = interpretations(Path::new(operand));
        let hit = protected.iter().find(|protected| paths.iter().any(|path| overlaps(path, &protected.path)));
        if let Some(protected) = hit {
            return Some((PathBuf::from(operand), protected));
        }
    }
    None
}

fn check_mv<'a>(parsed: &ShimArgs, protected: &'a [ProtectedPath]) -> Option<(PathBuf, &'a ProtectedPath)> {
    let (sources, target) = match (&parsed.into, parsed.operands.split_last()) {
        (Some(into), _) => (parsed.operands.as_slice(), into),
        (None, Some((last, rest))) => (rest, last),
        (None, None) => return None,
    };
    if let Some(refusal) = check_rm(sources, protected) {
        return Some(refusal);
    }
    let target = Path::new(target);
    let real = target.canonicalize().ok();
    let paths = || interpretations(target).into_iter().chain(real.clone());
    if let Some(protected) =
        protected.iter().find(|protected| paths().any(|path| is_in(&path, &protected.path)))
    {
        return Some((target.to_owned(), protected));
    }
    // In a target directory, a moved file keeps its name. That may be the name of a protected path.
    let destinations: Vec<OsString> = if target.is_dir() && !parsed.no_target_dir {
        sources
            .iter()
            .filter_map(|from| Path::new(from).file_name())
            .map(|name| target.join(name).into())
            .collect()
    } else {
        vec![target.into()]
    };
    check_rm(&destinations, protected)
}

/// Separates options and operands like the GNU tools.
fn parse_args(given: &[OsString], is_mv: bool, strict: bool) -> ShimArgs {
    let mut parsed = ShimArgs::default();
    let mut words = given.iter();
    while let Some(word) = words.next() {
        let bytes = word.as_bytes();
        if bytes == b"--" {
            parsed.operands.extend(words.cloned());
            break;
        }
        if !bytes.starts_with(b"-") || bytes == b"-" {
            parsed.operands.push(word.clone());
            if strict {
                parsed.operands.extend(words.cloned());
                break;
            }
        } else if is_mv && let Some(long) = bytes.strip_prefix(b"--") {
            let mut halves = long.splitn(2, |byte| *byte == b'=');
            let name = halves.next().unwrap_or_default();
            let mut value = || {
                halves.next().map(|text| OsString::from_vec(text.to_vec())).or_else(|| words.next().cloned())
            };
            if b"target-directory".starts_with(name) {
                parsed.into = value();
            } else if b"suffix".starts_with(name) && name.len() > 1 {
                value();
            }
            parsed.no_target_dir |= b"no-target-directory".starts_with(name) && name.len() > 3;
        } else if is_mv {
            for (at, letter) in bytes.iter().enumerate().skip(1) {
                parsed.no_target_dir |= *letter == b'T';
                if matches!(letter, b't' | b'S') {
                    let rest = bytes.get(at + 1..).filter(|rest| !rest.is_empty());
                    let value =
                        rest.map(|rest| OsString::from_vec(rest.to_vec())).or_else(|| words.next().cloned());
                    if *letter == b't' {
                        parsed.into = value;
                    }
                    break;
                }
            }
        }
    }
    parsed
}

/// The path of the real tool.
fn real_tool(place: &InstallRoot, tool: &OsStr) -> Option<PathBuf> {
    let own = place.bin().canonicalize().ok();
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    let elsewhere = |folder: &PathBuf| folder.canonicalize().ok() != own;
    let folders: Vec<PathBuf> = std::env::split_paths(&path).filter(elsewhere).collect();
    folders
        .into_iter()
        .chain(["/usr/bin".into(), "/bin".into()])
        .map(|folder| folder.join(tool))
        .find(|file| file.is_file())
}
