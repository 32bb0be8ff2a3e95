//! Reads `.ci/areas.yml`, which says what checks can see a fault in which paths.

use std::collections::BTreeMap;

use anyhow::Context;
use serde::Deserialize;

const FILE: &str = ".ci/areas.yml";

/// A subject of the product. Both lists have the beginnings of names.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Area {
    #[serde(skip)]
    pub name: String,
    paths: Vec<String>,
    pub checks: Vec<String>,
}

impl Area {
    /// True if the check belongs to it.
    pub fn has(&self, check: &str) -> bool {
        self.checks.iter().any(|start| check.starts_with(start))
    }
}

/// All areas.
#[derive(Debug)]
pub struct Areas(Vec<Area>);

impl Areas {
    /// Reads the file of this repository.
    pub fn read() -> anyhow::Result<Self> {
        Self::parse(&std::fs::read_to_string(FILE)?).context(FILE)
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let areas: BTreeMap<String, Area> = serde_saphyr::from_str(text)?;
        Ok(Self(areas.into_iter().map(|(name, area)| Area { name, ..area }).collect()))
    }

    /// The areas of each change, without those of the changes before it in the list.
    pub fn changed(&self, changes: &[Vec<String>]) -> anyhow::Result<Vec<Vec<Area>>> {
        let mut all: Vec<Vec<Area>> = Vec::new();
        for paths in changes {
            let mut new: Vec<Area> = Vec::new();
            for path in paths {
                for area in self.of_path(path)? {
                    if !all.iter().flatten().chain(&new).any(|known| *known == area) {
                        new.push(area);
                    }
                }
            }
            all.extend((!new.is_empty()).then_some(new));
        }
        Ok(all)
    }

    /// The areas that have the longest beginning of this path. A file of tests on clusters is an area by itself.
    fn of_path(&self, path: &str) -> anyhow::Result<Vec<Area>> {
        if let Some((module, _)) =
            path.strip_prefix("chaos/tests/clusters/").and_then(|file| file.split_once('.'))
        {
            let checks = vec![format!("{module}::"), format!("all_{module}::")];
            return Ok(vec![Area { name: format!("{module}::"), paths: Vec::new(), checks }]);
        }
        let fit =
            |area: &Area| area.paths.iter().filter(|start| path.starts_with(*start)).map(String::len).max();
        let best =
            self.0.iter().filter_map(fit).max().with_context(|| format!("{FILE} has no area for {path}"))?;
        Ok(self.0.iter().filter(|area| fit(area) == Some(best)).cloned().collect())
    }
}

/// The names of these areas, as one line.
pub fn names(changed: &[Vec<Area>]) -> String {
    changed.iter().flatten().map(|area| area.name.as_str()).collect::<Vec<&str>>().join(" ")
}

#[cfg(test)]
pub mod tests {
    use std::path::{Path, PathBuf};

    use super::*;

    pub fn sample() -> Areas {
        let text = "a: {paths: [src/], checks: [a]}\nb: {paths: [src/b], checks: [b]}\nc: {paths: [src/b, c], checks: [c]}";
        Areas::parse(text).unwrap()
    }

    #[test]
    fn a_path_belongs_to_the_areas_with_its_longest_beginning() {
        let changes = [vec!["src/b.rs".to_owned()], vec!["c".to_owned(), "src/a.rs".to_owned()]];
        assert_eq!(names(&sample().changed(&changes).unwrap()), "b c a");
        assert!(sample().changed(&[vec!["elsewhere".to_owned()]]).is_err());
    }

    fn files_below(folder: &Path) -> Vec<PathBuf> {
        let entries = folder.read_dir().unwrap().map(|entry| entry.unwrap().path());
        let kept =
            entries.filter(|path| ![".git", "target", "chaos-reports"].iter().any(|it| path.ends_with(it)));
        kept.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
    }

    #[test]
    fn each_file_and_each_check_has_an_area_and_no_entry_is_stale() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let read = |file: &str| std::fs::read_to_string(root.join(file)).unwrap();
        let areas = Areas::parse(&read(FILE)).unwrap();
        let files = files_below(root);
        let files: Vec<&str> =
            files.iter().map(|it| it.strip_prefix(root).unwrap().to_str().unwrap()).collect();
        // The top folder may have anything that is not checked in.
        for file in files.iter().filter(|file| file.contains('/')) {
            areas.of_path(file).unwrap();
        }
        let commands = crate::catalogue::commands(&read("chaos/tests/pages/play.py"));
        let mut checks: Vec<String> = commands.into_iter().map(|check| check.name).collect();
        let main = read("chaos/tests/clusters/main.rs");
        for module in main.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';')) {
            let file = root.join(format!("chaos/tests/clusters/{}.rs", module.trim_start_matches("all_")));
            if std::fs::read_to_string(file).is_ok_and(|text| text.contains("test]")) {
                checks.push(format!("{module}::"));
            }
        }
        let lost: Vec<_> =
            checks.iter().filter(|check| !areas.0.iter().any(|area| area.has(check))).collect();
        assert!(lost.is_empty(), "{FILE} has no area for {lost:?}");
        let paths = areas.0.iter().flat_map(|area| &area.paths);
        let mut stale: Vec<_> =
            paths.filter(|start| !files.iter().any(|it| it.starts_with(*start))).collect();
        let starts = areas.0.iter().flat_map(|area| &area.checks);
        stale.extend(starts.filter(|start| !checks.iter().any(|it| it.starts_with(*start))));
        assert!(stale.is_empty(), "nothing begins with these entries of {FILE}: {stale:?}");
    }
}
