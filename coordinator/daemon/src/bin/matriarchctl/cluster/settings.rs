//! Reads matriarchctl's settings from the configuration file, the environment and the command line.

use std::path::PathBuf;

use anyhow::anyhow;
use matriarch_api::client::{ClientSettings, LoginUse};
use matriarch_api::tls::{ClientFiles, VerifyServer};
use matriarch_config::{CtlConfig, Secret, StoreConfig};

use crate::cli::CtlArgs;

/// The settings of matriarchctl.
#[derive(Debug)]
pub struct CtlSettings {
    /// The cluster's name, if it is configured.
    pub scope: Option<String>,
    /// The path above the cluster's keys.
    pub namespace: String,
    /// The store.
    pub store: StoreConfig,
    /// Login and certificates for the members' REST API.
    pub client: ClientSettings,
    /// The members' secret, if this user may read the file of the node on this host.
    pub secret: Option<Secret>,
    /// REST URLs of members that are known without the store.
    pub urls: Vec<String>,
    /// In a pod, the name of the Service that leads to the primary.
    pub primary_service: Option<String>,
    /// Where these settings come from.
    pub source: CtlSource,
    /// Warnings about the configuration, which are shown after an error.
    pub warnings: Vec<String>,
}

/// The options that say which configuration to read.
#[derive(Debug, Clone)]
pub struct CtlSource {
    file: Option<PathBuf>,
    dcs_url: Option<String>,
}

impl CtlSource {
    /// Returns the file of the node on this host.
    pub fn node_file(&self) -> PathBuf {
        self.file.clone().unwrap_or_else(|| matriarch_config::NODE_FILE.into())
    }

    /// Reads the configuration.
    ///
    /// # Errors
    /// All problems of the configuration, with their place and solution.
    pub fn load(&self) -> anyhow::Result<CtlConfig> {
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name != "DCS_URL")?;
            Some((name, value.into_string().ok()?))
        });
        let url = self.dcs_url.iter().map(|url| ("DCS_URL".to_owned(), url.clone()));
        matriarch_config::load_ctl(self.file.as_deref(), environment.chain(url))
            .map_err(|problems| anyhow!("the configuration cannot be used:\n{problems}"))
    }
}

impl CtlSettings {
    /// Reads the configuration and applies the command line options.
    ///
    /// # Errors
    /// All problems of the configuration, with their place and solution.
    pub fn read(arguments: &CtlArgs) -> anyhow::Result<Self> {
        // Our own variable comes first, because a host can have both matriarchctl and patronictl.
        let from_env = std::env::var_os("MATRIARCHCTL_CONFIG_FILE").filter(|value| !value.is_empty());
        let file = arguments.config_file.clone().or_else(|| from_env.map(PathBuf::from));
        let mut settings =
            Self::of(CtlSource { file, dcs_url: arguments.dcs_url.clone() }, arguments.insecure)?;
        settings.urls.splice(0..0, arguments.url.clone());
        let client = &mut settings.client;
        if let Some(user) = &arguments.user {
            let password = match std::env::var("MATRIARCHCTL_PASSWORD") {
                Ok(password) => password,
                Err(_) => crate::output::prompt::password("set MATRIARCHCTL_PASSWORD")?,
            };
            client.authentication = Some((user.clone(), Secret::new(password)));
            client.login_use = LoginUse::Always;
        }
        Ok(settings)
    }

    /// Reads the configuration of another cluster.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn of_file(&self, file: PathBuf) -> anyhow::Result<Self> {
        Self::of(
            CtlSource { file: Some(file), dcs_url: None },
            self.client.tls.verify == VerifyServer::Nothing,
        )
    }

    fn of(source: CtlSource, insecure: bool) -> anyhow::Result<Self> {
        let config = source.load()?;
        let client = client(&config, insecure);
        Ok(Self {
            urls: config.own_api.iter().cloned().collect(),
            warnings: config.warnings.iter().map(ToString::to_string).collect(),
            secret: config
                .secret_file
                .as_deref()
                .and_then(|file| std::fs::read_to_string(file).ok())
                .map(Secret::new),
            scope: config.scope,
            namespace: config.namespace,
            store: config.store,
            primary_service: config.primary_service,
            client,
            source,
        })
    }
}

/// Returns the client settings for members that are named by their addresses. They need no configuration file.
/// These may be members of any cluster, so they get only the login of `--user`.
#[must_use]
pub fn client_without_store(arguments: &CtlArgs) -> ClientSettings {
    match CtlSettings::read(arguments) {
        Ok(settings) if arguments.user.is_some() => settings.client,
        Ok(settings) => settings.client.without_login(),
        Err(_) => {
            let mut client = ClientSettings::default();
            client.tls.verify = if arguments.insecure { VerifyServer::Nothing } else { VerifyServer::Name };
            client
        }
    }
}

fn client(config: &CtlConfig, insecure: bool) -> ClientSettings {
    let ctl = &config.ctl;
    let verify = match (insecure || ctl.insecure, ctl.has_own_authority) {
        (true, _) => VerifyServer::Nothing,
        (false, true) => VerifyServer::Chain,
        (false, false) => VerifyServer::Name,
    };
    ClientSettings {
        authentication: ctl
            .authentication
            .as_ref()
            .map(|login| (login.username.clone(), login.password.clone())),
        login_use: if ctl.has_shared_login { LoginUse::UnlessSigned } else { LoginUse::Always },
        tls: ClientFiles {
            cacert: ctl.cacert.clone(),
            certfile: ctl.certfile.clone().map(|cert| (cert, ctl.keyfile.clone())),
            password: ctl.keyfile_password.clone(),
            verify,
        },
        user: Some(user()),
    }
}

/// Returns the person who runs this command, also below `sudo`.
pub fn user() -> String {
    std::env::var("SUDO_USER")
        .ok()
        .or_else(|| whoami::username().ok())
        .unwrap_or_else(|| "unknown".to_owned())
}
