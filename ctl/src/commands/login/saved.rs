//! Keeps the token of a single sign-on as the password file of a context.
//!
//! Only files that `login` has written are ever replaced or deleted.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use vaylix_files::{DirectorySync, Draft, Existing, directory_of};
use vaylix_proto::api_token;
use vaylix_settings::{Context, Contexts, Secret, file_in_force};

use crate::commands::tokens::percent_encoded;
use crate::contexts;
use crate::error::{Error, file_error};
use crate::options::Global;
use crate::password_file::{SINGLE_SIGN_ON_EXTENSION, is_from_single_sign_on};
use crate::settings::{self, Settings};

/// The contexts file, and the cluster whose login is wanted.
pub(super) struct Store<'a> {
    path: PathBuf,
    /// The file whose contexts apply while `path` does not exist.
    in_force: PathBuf,
    /// The context that was selected, or that the endpoints come from.
    context: Option<String>,
    settings: &'a Settings,
}

/// Where a login was saved.
pub(super) struct Saved {
    pub(super) context: String,
    pub(super) is_current: bool,
    /// The context that now has the login which was replaced.
    pub(super) previous: Option<String>,
    /// The token that was overwritten.
    pub(super) replaced_token: Option<String>,
}

/// The single sign-on of a context.
pub(super) struct Login {
    pub(super) context: String,
    file: PathBuf,
    /// None if the file is gone.
    pub(super) token: Option<String>,
}

impl<'a> Store<'a> {
    pub(super) fn find(global: &Global, settings: &'a Settings) -> Result<Self, Error> {
        let variable = |name: &str| std::env::var(name).ok();
        let path = std::path::absolute(settings::config_path(global, &variable)?)?;
        let in_force = global.config.clone().or_else(|| file_in_force(variable, Contexts::FILE));
        let in_force = in_force.unwrap_or_else(|| path.clone());
        let context = global.context.clone().or_else(|| settings.context.clone());
        let store = Self { path, in_force, context, settings };
        // A context of another cluster is refused before the person logs in.
        store.context_in(&store.read()?)?;
        Ok(store)
    }

    /// Makes this the login of the cluster's context, which is created if there is none.
    pub(super) fn save(&self, user: &str, token: &str) -> Result<Saved, Error> {
        let _lock = contexts::lock(&self.path)?;
        let mut all = self.read()?;
        let name = self.context_in(&all)?.unwrap_or_else(|| {
            first_free(&self.settings.endpoints[0], |name| !all.contexts.contains_key(name))
        });
        let had_login = all.contexts.get(&name).is_some_and(|context| {
            context.user.is_some() || context.password_file.is_some() || context.tls_cert.is_some()
        });
        let before = match all.contexts.remove(&name) {
            Some(context) => context,
            None => self.new_context()?,
        };
        let own_file = own_file(&before);
        let mut previous = None;
        if own_file.is_none() && had_login {
            let method = if before.password_file.is_some() { "password" } else { "certificate" };
            let wanted = format!("{name}-{}", before.user.as_deref().unwrap_or(method));
            let kept =
                first_free(&wanted, |name| all.contexts.get(name).is_none_or(|other| *other == before));
            all.contexts.insert(kept.clone(), before.clone());
            previous = Some(kept);
        }
        let is_used =
            |file: &Path| all.contexts.values().any(|other| other.password_file.as_deref() == Some(file));
        let (file, existing) = match own_file {
            // Running commands follow the file, so its name stays.
            Some(file) if !is_used(file) => (file.to_owned(), Existing::Replace),
            _ => {
                let path_of =
                    |stem: &str| self.path.with_file_name(format!("{stem}.{SINGLE_SIGN_ON_EXTENSION}"));
                let is_free = |stem: &str| !path_of(stem).exists() && !is_used(&path_of(stem));
                (path_of(&first_free(&percent_encoded(&name), is_free)), Existing::Refuse)
            }
        };
        let replaced_token = token_in(&file);
        write_token(&file, token, existing).map_err(file_error(&file))?;
        let context = Context { user: Some(user.to_owned()), password_file: Some(file), ..before };
        all.contexts.insert(name.clone(), context);
        let is_current = *all.current.get_or_insert_with(|| name.clone()) == name;
        contexts::write(&all, &self.path)?;
        Ok(Saved { context: name, is_current, previous, replaced_token })
    }

    pub(super) fn load(&self) -> Result<Login, Error> {
        let all = self.read()?;
        let name = self.context_in(&all)?;
        let file = name.as_ref().and_then(|name| own_file(all.contexts.get(name)?));
        let (Some(context), Some(file)) = (name, file) else {
            let message = "there is no login from `vaylixctl login` for this cluster; nothing was changed";
            return Err(Error::Local(message.to_owned()));
        };
        Ok(Login { context, file: file.to_owned(), token: token_in(file) })
    }

    /// Deletes the token, and the login of the contexts that use it.
    pub(super) fn remove(&self, login: &Login) -> Result<(), Error> {
        let _lock = contexts::lock(&self.path)?;
        let mut all = self.read()?;
        for context in all.contexts.values_mut() {
            if context.password_file.as_ref() == Some(&login.file) {
                context.user = None;
                context.password_file = None;
            }
        }
        contexts::write(&all, &self.path)?;
        if login.token.is_some() {
            std::fs::remove_file(&login.file).map_err(file_error(&login.file))?;
        }
        Ok(())
    }

    fn read(&self) -> Result<Contexts, Error> {
        contexts::read(if self.path.exists() { &self.path } else { &self.in_force })
    }

    /// The chosen context, or else one that lists the endpoints: the current one, or one with a single sign-on, if
    /// several do.
    fn context_in(&self, all: &Contexts) -> Result<Option<String>, Error> {
        if let Some(name) = &self.context {
            if self.settings.is_within(&all.named(name).map_err(Error::Usage)?.endpoints) {
                return Ok(Some(name.clone()));
            }
            return Err(Error::Usage(format!(
                "context {name} does not list {}; omit --context, or add the endpoints to that context",
                self.settings.endpoints.join(",")
            )));
        }
        let listing = all.contexts.iter().filter(|(_, context)| self.settings.is_within(&context.endpoints));
        let best = listing
            .min_by_key(|(name, context)| (all.current.as_ref() != Some(*name), own_file(context).is_none()));
        Ok(best.map(|(name, _)| name.clone()))
    }

    fn new_context(&self) -> Result<Context, Error> {
        let tls = self.settings.tls.as_ref();
        let identity = tls.and_then(|tls| tls.identity.as_ref());
        let absolute = |path: Option<&PathBuf>| path.map(std::path::absolute).transpose();
        Ok(Context {
            endpoints: self.settings.endpoints.clone(),
            ssl: tls.is_some(),
            tls_ca_cert: absolute(tls.and_then(|tls| tls.ca.as_ref()))?,
            tls_cert: absolute(identity.map(|(cert, _)| cert))?,
            tls_key: absolute(identity.map(|(_, key)| key))?,
            ..Context::default()
        })
    }
}

/// The context's password file, if `login` has written it and no one has put a password into it since.
fn own_file(context: &Context) -> Option<&Path> {
    let file = context.password_file.as_deref()?;
    (is_from_single_sign_on(file) && (!file.exists() || token_in(file).is_some())).then_some(file)
}

fn token_in(file: &Path) -> Option<String> {
    Secret::read_password(file).ok()?.first_line().filter(|line| api_token::id_of(line).is_some())
}

fn write_token(file: &Path, token: &str, existing: Existing) -> std::io::Result<()> {
    std::fs::create_dir_all(directory_of(file))?;
    let mut draft = Draft::beside(file, 0o600)?;
    writeln!(draft.file(), "{token}")?;
    draft.publish(file, existing, DirectorySync::IfPossible)
}

/// The first free name of `wanted`, `wanted-2`, `wanted-3` and so on.
fn first_free(wanted: &str, is_free: impl Fn(&str) -> bool) -> String {
    let mut name = wanted.to_owned();
    let mut number = 1;
    while !is_free(&name) {
        number += 1;
        name = format!("{wanted}-{number}");
    }
    name
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn token(digit: &str) -> String {
        api_token::compose(&digit.repeat(16), &digit.repeat(64))
    }

    #[test]
    fn a_login_keeps_the_password_that_its_context_had() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ctl.toml");
        let password = folder.path().join("prod.sso-token");
        fs::write(&password, "secret").unwrap();
        let context = format!("endpoints = ['p']\nuser = 'vaylix'\npassword_file = '{}'", password.display());
        fs::write(&path, format!("current = 'prod'\n[contexts.prod]\n{context}")).unwrap();
        let original = contexts::read(&path).unwrap().contexts["prod"].clone();
        let global = Global { config: Some(path.clone()), ..Global::default() };
        let settings = Settings::resolve(&global, |_| None).unwrap();
        let store = Store::find(&global, &settings).unwrap();
        assert!(store.load().is_err());

        assert_eq!(store.save("ann", &token("1")).unwrap().previous.as_deref(), Some("prod-vaylix"));
        let file = store.load().unwrap().file;
        let saved = store.save("bob", &token("2")).unwrap();
        assert_eq!((saved.previous, saved.replaced_token), (None, Some(token("1"))));
        let login = store.load().unwrap();
        assert_eq!((&login.file, &login.token), (&file, &Some(token("2"))));
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(store.read().unwrap().contexts["prod"].user.as_deref(), Some("bob"));

        store.remove(&login).unwrap();
        let all = store.read().unwrap();
        assert!(!file.exists() && all.contexts["prod"].password_file.is_none());
        assert_eq!(all.contexts["prod-vaylix"], original);
        assert_eq!(fs::read_to_string(&password).unwrap(), "secret");
    }

    #[test]
    fn a_login_keeps_the_certificate_login_of_its_context() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ctl.toml");
        let context = "endpoints = ['p']\nssl = true\ntls_cert = '/c.pem'\ntls_key = '/c.key'";
        fs::write(&path, format!("current = 'prod'\n[contexts.prod]\n{context}")).unwrap();
        let original = contexts::read(&path).unwrap().contexts["prod"].clone();
        let global = Global { config: Some(path), ..Global::default() };
        let settings = Settings::resolve(&global, |_| None).unwrap();
        let store = Store::find(&global, &settings).unwrap();
        let saved = store.save("ann", &token("1")).unwrap();
        assert_eq!((saved.previous.as_deref(), saved.replaced_token), (Some("prod-certificate"), None));
        assert_eq!(store.read().unwrap().contexts["prod-certificate"], original);
        assert_eq!(store.save("ann", &token("2")).unwrap().previous, None);
    }

    #[test]
    fn a_selected_context_must_list_the_endpoints() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "[contexts.prod]\nendpoints = ['p1', 'p2']").unwrap();
        for (endpoint, status) in [("p2", None), ("staging", Some(2))] {
            let global = Global {
                config: Some(file.path().to_owned()),
                context: Some("prod".to_owned()),
                endpoint: vec![endpoint.to_owned()],
                ..Global::default()
            };
            let settings = Settings::resolve(&global, |_| None).unwrap();
            assert_eq!(Store::find(&global, &settings).err().map(|error| error.exit_status()), status);
        }
    }

    #[test]
    fn a_login_to_another_cluster_gets_its_own_context() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ctl.toml");
        fs::write(&path, "current = 'prod'\n[contexts.prod]\nendpoints = ['p']").unwrap();
        let global = Global { config: Some(path), endpoint: vec!["test".to_owned()], ..Global::default() };
        let settings = Settings::resolve(&global, |_| None).unwrap();
        let store = Store::find(&global, &settings).unwrap();
        let saved = store.save("ann", &token("1")).unwrap();
        assert_eq!((&*saved.context, saved.is_current), ("test:9174", false));
        assert_eq!(store.load().unwrap().context, "test:9174");
        assert_eq!(store.read().unwrap().contexts["prod"].user, None);
    }
}
