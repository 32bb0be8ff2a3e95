//! Loads a [`NodeConfig`] from files and environment variables, and collects all problems.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::check::{self, DocumentKind};
use crate::check_postgresql;
use crate::environment::{self, Environment};
use crate::legacy;
use crate::missing_files;
use crate::node::MachineInfo;
use crate::password_file;
use crate::passwordless_access;
use crate::problem::{Problem, Problems, Severity, ValueOrigin};
use crate::read;
use crate::tree::YamlNode;
use crate::write;
use crate::yaml::{self, YamlSource};
use crate::{NodeConfig, RaftConfig};

/// A valid configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct LoadedConfig {
    /// The configuration.
    pub node: NodeConfig,
    /// Warnings for the operator.
    pub warnings: Vec<Problem>,
    /// The known environment variables. They must be hidden from child processes.
    pub consumed: Vec<String>,
}

/// Reads a file, or all `*.yml` and `*.yaml` files of a directory. Environment variables take
/// precedence.
///
/// If there is no file, `PATRONI_CONFIGURATION` or the other variables are used (as in Patroni).
///
/// # Errors
/// All problems of the configuration, if one of them is an error.
pub fn load(
    argument: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<LoadedConfig, Problems> {
    let PartialConfig { tree, node, problems, consumed, .. } = read_all(argument, environment);
    match node {
        Some(node) if !problems.any_error() => Ok(LoadedConfig { node, warnings: problems.0, consumed }),
        _ => Err(sorted([problems.0, ignored_settings(&tree)].concat())),
    }
}

/// Finds all problems of a configuration on this machine: errors, settings that Postgres cannot
/// read, and missing files. Also returns the configuration as far as it is valid.
pub fn examine(
    argument: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
) -> (Problems, Option<NodeConfig>) {
    let PartialConfig { tree, node, mut problems, unsafe_to_ignore, .. } = read_all(argument, environment);
    // `edit-config` refuses a `failure_timeout` that cannot work, too.
    let is_refused =
        |path: &String| unsafe_to_ignore.contains(path) || path == "bootstrap.dcs.failure_timeout";
    for problem in problems.0.iter_mut().filter(|problem| is_refused(&problem.path)) {
        problem.severity = Severity::Error;
    }
    let raft_warnings = RaftConfig::access_warnings(&tree);
    (
        sorted([problems.0, ignored_settings(&tree), missing_files::problems(&tree), raft_warnings].concat()),
        node,
    )
}

/// Finds settings that give access without a password.
pub fn unprotected_settings(
    argument: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
) -> Problems {
    let tree = read_all(argument, environment).tree;
    sorted([passwordless_access::problems(&tree), readable(argument, &tree)].concat())
}

/// The configuration files and password files that other users can read.
pub fn readable_files(
    argument: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
) -> Vec<Problem> {
    readable(argument, &read_all(argument, environment).tree)
}

fn readable(argument: Option<&Path>, tree: &YamlNode) -> Vec<Problem> {
    let configuration = argument.and_then(|argument| files(argument).ok()).unwrap_or_default();
    let all = configuration.into_iter().chain(password_file::secret_files(tree));
    all.filter_map(|file| passwordless_access::readable_file(&file)).collect()
}

/// The result of reading, as far as it is valid.
struct PartialConfig {
    tree: YamlNode,
    node: Option<NodeConfig>,
    problems: Problems,
    /// The paths of ignored settings that are important for safety.
    unsafe_to_ignore: Vec<String>,
    consumed: Vec<String>,
}

fn read_all(argument: Option<&Path>, environment: impl Iterator<Item = (String, String)>) -> PartialConfig {
    let environment = environment::read(environment);
    let consumed = environment.consumed.clone();
    let machine = machine(&environment);
    let mut problems = Vec::new();
    let mut tree = match merge_sources(argument, environment, &mut problems) {
        Ok(tree) => tree,
        Err(problem) => {
            problems.push(problem);
            let (tree, problems) = (YamlNode::empty(), sorted(problems));
            return PartialConfig { tree, node: None, problems, unsafe_to_ignore: Vec::new(), consumed };
        }
    };
    legacy::rename(&mut tree);
    let checked = check::check(&tree, DocumentKind::Local, &methods(&tree));
    problems.extend(checked.problems);
    let has_old_etcd_section = tree.get("etcd").is_some();
    legacy::one_etcd(&mut tree);
    let mut node = NodeConfig::from_tree(&tree, &machine, &mut problems);
    if let Some(node) = &mut node {
        node.has_old_etcd_section = has_old_etcd_section;
        node.secret_files.extend(argument.map(Path::to_owned));
        node.secret_files.extend(node.matriarch.password_dir.clone());
    }
    let unsafe_to_ignore = checked.unsafe_to_ignore;
    PartialConfig { tree, node, problems: sorted(problems), unsafe_to_ignore, consumed }
}

/// Settings that Postgres cannot read. The node would run without them.
fn ignored_settings(tree: &YamlNode) -> Vec<Problem> {
    ["postgresql", "bootstrap.dcs.postgresql", "bootstrap"]
        .map(|base| check_postgresql::problems(tree, base))
        .concat()
}

/// The merged configuration that [`load`] reads, as YAML text without secrets.
///
/// # Errors
/// Why it cannot be read.
pub fn merged(
    argument: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<String, Problems> {
    let mut tree = merge_sources(argument, environment::read(environment), &mut Vec::new())
        .map_err(|problem| Problems(vec![problem]))?;
    write::hide_secrets(&mut tree, "(secret)");
    Ok(write::emit(&tree))
}

fn sorted(mut problems: Vec<Problem>) -> Problems {
    problems.sort_by(|a, b| {
        b.severity.cmp(&a.severity).then_with(|| a.place.cmp(&b.place)).then_with(|| a.path.cmp(&b.path))
    });
    problems.dedup();
    Problems(problems)
}

/// Merges the files and the environment.
pub(crate) fn merge_sources(
    argument: Option<&Path>,
    environment: Environment,
    problems: &mut Vec<Problem>,
) -> Result<YamlNode, Problem> {
    let Environment { tree: mut variables, whole, problems: found, credentials, .. } = environment;
    let files = argument.map(files).transpose()?.unwrap_or_default();
    if files.is_empty() {
        if let Some(text) = whole {
            // If this variable contains the whole configuration, the others are ignored.
            let source = YamlSource::Variable(Arc::from("PATRONI_CONFIGURATION"));
            let (tree, duplicates) = yaml::parse(&text, &source)?;
            problems.extend(duplicates);
            let mut tree = require_map(tree)?;
            problems.extend(password_file::insert(&mut tree, credentials.as_deref()));
            return Ok(tree);
        }
        if let Some(missing) = argument
            && variables.entries().is_empty()
        {
            return Err(Problem::error(
                &ValueOrigin::Whole(Arc::new(missing.to_owned())),
                "",
                "there is no such file, and no environment variable configures this node",
                "check the path that the daemon was started with",
            ));
        }
    }
    let place =
        argument.filter(|_| !files.is_empty()).map(|path| ValueOrigin::Whole(Arc::new(path.to_owned())));
    let mut tree = YamlNode { place: place.unwrap_or(ValueOrigin::Missing), ..YamlNode::empty() };
    let mut unreadable = None;
    for file in files {
        match parse_file(Arc::new(file), problems) {
            Ok(next) => tree.merge(next),
            // Read the other files too, to report all errors.
            Err(problem) => problems.extend(unreadable.replace(problem)),
        }
    }
    if let Some(problem) = unreadable {
        return Err(problem);
    }
    problems.extend(found);
    legacy::same_etcd(&tree, &mut variables);
    tree.merge(variables);
    if tree.entries().is_empty() {
        let place =
            argument.map_or(ValueOrigin::Missing, |path| ValueOrigin::Whole(Arc::new(path.to_owned())));
        let advice = "write at least scope, name, restapi, postgresql and the store";
        return Err(Problem::error(&place, "", "is empty", advice));
    }
    problems.extend(password_file::insert(&mut tree, credentials.as_deref()));
    Ok(tree)
}

/// Parses one file.
fn parse_file(file: Arc<PathBuf>, problems: &mut Vec<Problem>) -> Result<YamlNode, Problem> {
    let text = crate::text_file::read(&file).map_err(|error| {
        let found = format!("the file cannot be read: {error}");
        Problem::error(&ValueOrigin::Whole(file.clone()), "", found, crate::text_file::advice(&error))
    })?;
    let (tree, duplicates) = yaml::parse(&text, &YamlSource::File(file))?;
    problems.extend(duplicates);
    require_map(tree)
}

pub(crate) fn require_map(tree: YamlNode) -> Result<YamlNode, Problem> {
    use crate::tree::YamlValue;
    match tree.shape {
        YamlValue::Map(_) => Ok(tree),
        YamlValue::Null => Ok(YamlNode::empty()),
        _ => {
            let found = "holds text or a list where sections are expected";
            Err(Problem::error(&tree.place, "", found, "begin with scope: and name:"))
        }
    }
}

/// The files in the order in which they are merged. Empty if the path does not exist.
fn files(argument: &Path) -> Result<Vec<PathBuf>, Problem> {
    if !argument.is_dir() {
        return Ok(if argument.try_exists().unwrap_or(true) {
            vec![argument.to_owned()]
        } else {
            Vec::new()
        });
    }
    let place = ValueOrigin::Whole(Arc::new(argument.to_owned()));
    let unreadable = |error: std::io::Error| {
        let found = format!("the directory cannot be read: {error}");
        Problem::error(&place, "", found, "check its owner and permissions")
    };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(argument).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|e| e == "yml" || e == "yaml") {
            files.push(path);
        }
    }
    files.sort();
    if files.is_empty() {
        let found = "the directory holds no file that ends in .yml or .yaml";
        return Err(Problem::error(&place, "", found, "put the configuration there"));
    }
    Ok(files)
}

/// Sections whose names the operator chooses (methods).
pub(crate) fn methods(tree: &YamlNode) -> Vec<String> {
    let mut custom_sections = Vec::new();
    if let Some(method) = read::text(tree, "bootstrap.method").filter(|m| m != "initdb") {
        custom_sections.push(format!("bootstrap.{method}"));
    }
    let sections = ["postgresql", "standby_cluster"];
    for base in sections.into_iter().flat_map(|name| [name.to_owned(), format!("bootstrap.dcs.{name}")]) {
        for key in ["create_replica_methods", "create_replica_method"] {
            let named = read::names(tree, &format!("{base}.{key}"));
            let own = named.into_iter().filter(|name| name != "basebackup");
            custom_sections.extend(own.map(|name| format!("postgresql.{name}")));
        }
    }
    custom_sections
}

pub(crate) fn machine(environment: &Environment) -> MachineInfo {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let host = kernel.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    MachineInfo {
        host: host.or_else(|| environment.host.clone()).unwrap_or_else(|| "localhost".to_owned()),
        home: environment.home.as_ref().map(PathBuf::from),
        user: environment.user.clone().unwrap_or_else(|| "postgres".to_owned()),
    }
}
