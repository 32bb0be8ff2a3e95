//! Notices that glibc or ICU was replaced since the server last started. Only a running server can tell if that changes
//! a collation in use, and a primary would take writes meanwhile (docs/src/design.md#fitness).

use std::io;
use std::time::Duration;

use matriarch_os::program::Program;
use serde::{Deserialize, Serialize};

use crate::{Paths, files, parameters, run_blocking};

/// The file beside the data directory that has the libraries of the last start.
const FILE: &str = ".collations";
const TIMEOUT: Duration = Duration::from_secs(5);

/// The libraries with which a server sorts text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollationLibraries {
    /// The major version of the data. A major upgrade rebuilds its indexes itself.
    major: Option<u32>,
    /// Such as "glibc 2.36".
    glibc: String,
    /// Such as "ICU 72". `None` if it is not used, or `postgres` is a script.
    icu: Option<String>,
}

impl CollationLibraries {
    /// Returns those that the next start would use. `None` if that is unknown, as with another C library.
    pub async fn installed(paths: &Paths) -> Option<Self> {
        let glibc = Program::new("getconf").arg("GNU_LIBC_VERSION").succeed(TIMEOUT);
        // The dynamic linker lists the libraries, and does not run the program (`ld.so(8)`).
        let postgres = Program::new(paths.program("postgres")).arg("--version");
        let linked = postgres.env("LD_TRACE_LOADED_OBJECTS", "1").succeed(TIMEOUT);
        let (glibc, linked) = tokio::try_join!(glibc, linked).ok()?;
        let linked = linked.text();
        let icu = linked.split_whitespace().find_map(|word| word.strip_prefix("libicui18n.so."));
        let (glibc, icu) = (glibc.text().trim().to_owned(), icu.map(|major| format!("ICU {major}")));
        let data_dir = paths.data_dir.clone();
        let major = run_blocking(move || io::Result::Ok(parameters::major_of_data(&data_dir))).await.ok()?;
        Some(Self { major, glibc, icu })
    }

    /// Describes how they differ from those of the last start. `None` if they do not, or if that is unknown.
    pub async fn change(&self, paths: &Paths) -> Option<String> {
        let file = paths.beside(FILE);
        let last: Self =
            serde_json::from_slice(&run_blocking(move || std::fs::read(file)).await.ok()?).ok()?;
        if last.major != self.major {
            return None;
        }
        let mut pairs =
            [(&last.glibc, &self.glibc)].into_iter().chain(last.icu.as_ref().zip(self.icu.as_ref()));
        let (before, now) = pairs.find(|(before, now)| before != now)?;
        Some(format!("Postgres last started with {before}, and now has {now}"))
    }

    /// Records them as those of the last start.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub async fn save(&self, paths: &Paths) -> io::Result<()> {
        let (file, text) = (paths.beside(FILE), serde_json::to_vec(self)?);
        run_blocking(move || files::replace_if_changed(&file, &text, 0o600).map(drop)).await
    }
}
