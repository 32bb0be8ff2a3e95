//! Adapts the `postgresql.conf` that a server had before matriarch managed it. On another host its
//! paths may be wrong: included files are copied into the text, and the old data directory is
//! removed from it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::process::PidFile;
use crate::{Paths, files};

/// Maximum depth of included files, as in Postgres.
const DEPTH: usize = 10;

/// Text before a line that was disabled.
const NOT_HERE: &str = "# matriarch: not here: ";

/// Returns a configuration file with the text of all included files, because these may be missing
/// on another host.
pub fn with_includes(file: &Path) -> io::Result<Vec<u8>> {
    Ok(included(file, &fs::read(file)?, DEPTH))
}

fn included(file: &Path, text: &[u8], depth: usize) -> Vec<u8> {
    let mut whole = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let files = setting(&String::from_utf8_lossy(line)).and_then(|(name, value)| {
            let place = file.parent()?.join(value);
            match name.as_str() {
                "include" | "include_if_exists" => Some(vec![place]),
                "include_dir" => files_in(&place).ok(),
                _ => None,
            }
        });
        let texts: Option<Vec<_>> = files.filter(|_| depth > 0).and_then(|files| {
            files.into_iter().map(|file| fs::read(&file).ok().map(|text| (file, text))).collect()
        });
        match texts {
            Some(texts) => {
                for (file, text) in texts {
                    whole.extend_from_slice(&included(&file, &text, depth - 1));
                    whole.push(b'\n');
                }
            }
            // If a file is missing, keep the line, so that Postgres reports the error.
            None => whole.extend_from_slice(line),
        }
    }
    whole
}

/// Returns the files of an `include_dir`, in the order in which Postgres reads them.
fn files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.ends_with(".conf") && !name.starts_with('.') {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Returns true if the file includes one that does not exist. Postgres would not start with it.
pub fn lacks_files(file: &Path) -> bool {
    let Ok(text) = fs::read(file) else { return false };
    String::from_utf8_lossy(&text).lines().filter_map(setting).any(|(name, value)| {
        matches!(name.as_str(), "include" | "include_dir")
            && file.parent().is_some_and(|dir| !dir.join(value).exists())
    })
}

/// Returns the data directory of another running server that uses these files. They must not be
/// changed.
pub fn other_server(paths: &Paths) -> Option<PathBuf> {
    let text = [paths.base_conf(), paths.conf()].iter().find_map(|file| fs::read(file).ok())?;
    let other = foreign_data_dir(paths, &String::from_utf8_lossy(&text))?;
    let server = PidFile::read(&other.join("postmaster.pid"))?;
    // A copy of the files may also contain that path. Changing the copy does no harm.
    let options = fs::read_to_string(other.join("postmaster.opts")).ok()?;
    let dir = paths.config_dir().display();
    let reads = [format!("{dir}/"), format!("{dir}\"")].iter().any(|place| options.contains(place));
    (reads && Path::new("/proc").join(server.pid.to_string()).exists()).then_some(other)
}

/// Returns the data directory in a configuration, if it is not that of this node.
fn foreign_data_dir(paths: &Paths, text: &str) -> Option<PathBuf> {
    data_dir(text).filter(|named| !is_own(named, paths))
}

/// Returns true if a configuration file names the data directory of this node.
pub fn names_data_dir(file: &Path, paths: &Paths) -> bool {
    let named = with_includes(file).ok().and_then(|text| data_dir(&String::from_utf8_lossy(&text)));
    named.is_some_and(|named| is_own(&named, paths))
}

/// Returns `data_directory`. The last line counts, as in Postgres.
fn data_dir(text: &str) -> Option<PathBuf> {
    let (_, named) = text.lines().filter_map(setting).rfind(|(name, _)| name == "data_directory")?;
    Some(named.into())
}

/// True if this is the data directory of this node.
pub fn is_own(data_dir: &Path, paths: &Paths) -> bool {
    let real = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    real(data_dir) == real(&paths.data_dir)
}

/// Disables the data directory and PID file of another server in `postgresql.base.conf`. Our server
/// gets its own path on the command line. But an operator who starts Postgres by hand could open
/// the wrong directory.
pub fn disable_foreign_paths(paths: &Paths) -> io::Result<()> {
    let base = paths.base_conf();
    let text = match fs::read(&base) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let Some(other) = foreign_data_dir(paths, &String::from_utf8_lossy(&text)) else { return Ok(()) };
    tracing::warn!(
        "{} names data_directory {}, which is not this node's: the line is taken out, and the server runs in {}",
        base.display(),
        other.display(),
        paths.data_dir.display()
    );
    let is_theirs = |line: &[u8]| {
        setting(&String::from_utf8_lossy(line))
            .is_some_and(|(name, _)| matches!(name.as_str(), "data_directory" | "external_pid_file"))
    };
    let kept: Vec<u8> = text
        .split_inclusive(|byte| *byte == b'\n')
        .flat_map(|line| [if is_theirs(line) { NOT_HERE.as_bytes() } else { b"" }, line])
        .flatten()
        .copied()
        .collect();
    files::write(&base, &kept, files::mode_of(&base, &paths.data_dir))
}

/// Returns the name and the value of a line.
pub fn setting(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let end = line.find(|letter: char| !(letter.is_alphanumeric() || matches!(letter, '_' | '.' | '$')))?;
    let (name, rest) = line.split_at_checked(end).filter(|(name, _)| !name.is_empty())?;
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => unquoted(quoted)?,
        None => rest.split(|letter: char| letter.is_whitespace() || letter == '#').next()?.to_owned(),
    };
    Some((name.to_lowercase(), value))
}

/// Returns the text up to the closing quote. A quote in the text is doubled or follows a backslash.
fn unquoted(text: &str) -> Option<String> {
    let mut value = String::new();
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => value.push(letters.next()?),
            '\'' if letters.next_if_eq(&'\'').is_none() => return Some(value),
            other => value.push(other),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_postgres_reads_them() {
        let read = |line: &str| setting(line).map(|(name, value)| format!("{name}: {value}"));
        assert_eq!(read("data_directory = '/a b'# x").as_deref(), Some("data_directory: /a b"));
        assert_eq!(read("  Data_Directory '/it''s'\n").as_deref(), Some("data_directory: /it's"));
        assert_eq!(read("include_dir conf.d # x").as_deref(), Some("include_dir: conf.d"));
        assert_eq!(read("port=5432\n").as_deref(), Some("port: 5432"));
        assert_eq!([read("#data_directory = 'x'"), read("\n"), read("")], [None, None, None]);
    }

    #[test]
    fn a_copy_has_the_text_of_what_it_includes() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        fs::create_dir(dir.path().join("conf.d")).unwrap();
        file("conf.d/2.conf", "work_mem = '2MB'");
        file("conf.d/1.conf", "include = '../deep.conf'\n");
        file("conf.d/1.conf.old", "work_mem = '9MB'\n");
        file("deep.conf", "jit = off\n");
        file("main.conf", "port = 1\ninclude_dir = 'conf.d' # all\ninclude 'gone.conf'\nport = 2");
        let whole = with_includes(&dir.path().join("main.conf")).unwrap();
        let whole = String::from_utf8(whole).unwrap();
        let lines: Vec<&str> = whole.lines().filter(|line| !line.is_empty()).collect();
        assert_eq!(lines, ["port = 1", "jit = off", "work_mem = '2MB'", "include 'gone.conf'", "port = 2"]);
        assert!(
            lacks_files(&dir.path().join("main.conf")) && !lacks_files(&dir.path().join("conf.d/1.conf"))
        );
    }

    #[test]
    fn only_the_files_of_a_running_server_are_left_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        ["theirs", "etc", "data"].iter().for_each(|name| fs::create_dir(at(name)).unwrap());
        let conf = format!("data_directory = '{}'\n", at("theirs").display());
        ["etc", "data"].iter().for_each(|of| fs::write(at(of).join("postgresql.conf"), &conf).unwrap());
        fs::write(at("theirs/postmaster.pid"), format!("{}\n", std::process::id())).unwrap();
        let options = format!("postgres \"-c\" \"config_file={}/postgresql.conf\"\n", at("etc").display());
        fs::write(at("theirs/postmaster.opts"), options).unwrap();
        let copied = Paths::new(at("data"));
        assert_eq!(other_server(&copied), None);
        assert_eq!(other_server(&Paths { config_dir: Some(at("etc")), ..copied }), Some(at("theirs")));
    }

    #[test]
    fn another_servers_directory_is_taken_out_and_the_own_one_stays() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        fs::create_dir(&paths.data_dir).unwrap();
        std::os::unix::fs::symlink(&paths.data_dir, dir.path().join("main")).unwrap();
        let after = |text: &str| {
            fs::write(paths.base_conf(), text).unwrap();
            disable_foreign_paths(&paths).unwrap();
            fs::read_to_string(paths.base_conf()).unwrap()
        };
        let own = format!("data_directory = '{}/main'\nexternal_pid_file = '/run/x'\n", dir.path().display());
        assert_eq!(after(&own), own);
        let theirs = "port = 5\ndata_directory '/var/lib/theirs'\nexternal_pid_file='/run/x'";
        let taken = format!(
            "port = 5\n{NOT_HERE}data_directory '/var/lib/theirs'\n{NOT_HERE}external_pid_file='/run/x'"
        );
        assert_eq!(after(theirs), taken);
        assert_eq!(after(&taken), taken);
    }
}
