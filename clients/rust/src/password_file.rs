//! Keeps a client's login in step with its password file.
//!
//! After a refused login, the client continues with whatever new content the file has. It also reads the file at
//! intervals, but then takes only an API token or a JWT, which is valid before it is distributed. A password may
//! reach the file before the server has it, and each attempt with it would count towards a lockout.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use vaylix_proto::{Text, api_token, jwt};
use vaylix_settings::Secret;

use crate::dial::Servers;
use crate::error::Error;
use crate::login::Login;
use crate::protocol::Credentials;

/// How often the file is read without a refusal.
const READ_INTERVAL: Duration = Duration::from_secs(30);

/// A slower file system counts as one without a new password.
const READ_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) struct PasswordFile {
    path: PathBuf,
    user: Text,
    /// The last password that the client has taken from the file. It is not taken twice, so a stale file does not
    /// undo a change of the password.
    taken: Mutex<Text>,
    /// The credentials to which the client returns if the token that has replaced them is refused.
    fallback: Mutex<Option<Credentials>>,
    /// The credentials with a renewed JWT, until a server accepts them.
    unproven: Mutex<Option<Credentials>>,
    /// Held by the one thread that reads, so that a file system that hangs blocks no more of them.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl PasswordFile {
    /// Gives `credentials` the password in the file, unless they have one.
    pub(crate) async fn open(path: PathBuf, credentials: Option<&mut Credentials>) -> Result<Self, Error> {
        let credentials = credentials.ok_or_else(|| Error::invalid("a password file requires a user"))?;
        // A token may have been given in the place of the path.
        let invalid =
            |problem: String| Error::invalid(format!("the password file {}", api_token::redact(&problem)));
        // The program may change its working directory.
        let path =
            std::path::absolute(&path).map_err(|error| invalid(format!("has no valid path: {error}")))?;
        if credentials.password.is_empty() {
            let file = path.clone();
            let read = spawn_blocking(move || Secret::read_password(&file)).await;
            let secret =
                read.map_err(|_| Error::stopped(false))?.map_err(|error| invalid(error.to_string()))?;
            let password = secret.first_line();
            credentials.password =
                password.ok_or_else(|| invalid(format!("{} is empty", path.display())))?.into();
        }
        let taken = Mutex::new(credentials.password.clone());
        Ok(Self {
            path,
            user: credentials.user.clone(),
            taken,
            fallback: Mutex::default(),
            unproven: Mutex::default(),
            reading: Arc::default(),
        })
    }

    /// A server has refused a login. Continues with the file's password, if that is new, or if the client has given
    /// it up for the `refused` one.
    pub(crate) async fn on_refusal(&self, login: &Login, refused: Option<&Credentials>) {
        let is_refused = |fallback: &mut Credentials| refused == Some(&*fallback) && login.is(refused);
        let fallback = self.fallback.lock().unwrap_or_else(PoisonError::into_inner).take_if(is_refused);
        if let Some(fallback) = fallback {
            *self.taken.lock().unwrap_or_else(PoisonError::into_inner) = fallback.password;
        }
        self.take_if(login, |_| true).await;
    }

    /// A server has accepted a login.
    pub(crate) fn on_accepted(&self, accepted: Option<&Credentials>) {
        self.take_unproven(accepted);
    }

    /// A server cannot check a login yet. A renewed JWT may be signed with a key that the cluster still has to fetch,
    /// and leases must not expire meanwhile. So the client returns to the previous token until the next interval.
    pub(crate) fn on_not_ready(&self, login: &Login, tried: Option<&Credentials>) {
        if !self.take_unproven(tried) || !login.is(tried) {
            return;
        }
        let fallback = self.fallback.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(fallback) = fallback {
            self.taken.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&fallback.password);
            login.set(fallback);
        }
    }

    /// Returns whether these credentials were the unproven ones.
    fn take_unproven(&self, credentials: Option<&Credentials>) -> bool {
        let mut unproven = self.unproven.lock().unwrap_or_else(PoisonError::into_inner);
        unproven.take_if(|unproven| credentials == Some(&*unproven)).is_some()
    }

    /// Returns the credentials that were replaced.
    async fn take_if(&self, login: &Login, is_wanted: impl FnOnce(&str) -> bool) -> Option<Credentials> {
        let password = timeout(READ_TIME_MAX, self.read()).await.ok()??;
        let present = login.credentials().filter(|present| present.user == self.user)?;
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if *taken == password || !is_wanted(&password) {
            return None;
        }
        tracing::info!(path = %self.path.display(), "the password file has changed");
        *taken = password.into();
        login.set(Credentials::new(self.user.clone(), taken.clone()));
        Some(present)
    }

    async fn read(&self) -> Option<String> {
        let reading = Arc::clone(&self.reading).lock_owned().await;
        let path = self.path.clone();
        let taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let read = move || {
            let _reading = reading;
            Secret::read_replacement(&path, &taken)
        };
        spawn_blocking(read).await.ok()?
    }

    async fn on_interval(&self, login: &Login) {
        let is_wanted = |password: &str| {
            api_token::id_of(password).is_some() || jwt::is_jwt(password) || login.is_refused()
        };
        if let Some(previous) = self.take_if(login, is_wanted).await {
            // A wrong file must not end a login that works.
            login.propose(previous.clone());
            *self.fallback.lock().unwrap_or_else(PoisonError::into_inner) = Some(previous);
            *self.unproven.lock().unwrap_or_else(PoisonError::into_inner) =
                login.credentials().filter(|renewed| jwt::is_jwt(&renewed.password));
        }
    }
}

/// Reads the file at intervals. Ends with the client.
pub(crate) async fn follow(servers: Weak<Servers>) {
    let Some(mut logins) = servers.upgrade().map(|servers| servers.login.changes()) else { return };
    while timeout(READ_INTERVAL, logins.wait_for(|_| false)).await.is_err() {
        let Some(servers) = servers.upgrade() else { return };
        if let Some(file) = &servers.password_file {
            file.on_interval(&servers.login).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    async fn open(content: &str) -> (tempfile::NamedTempFile, PasswordFile, Login) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        let mut credentials = Credentials::new("ann", "");
        let opened = PasswordFile::open(file.path().to_owned(), Some(&mut credentials)).await.unwrap();
        (file, opened, Login::new(Some(credentials)))
    }

    fn password(login: &Login) -> Text {
        login.credentials().unwrap().password
    }

    #[tokio::test]
    async fn a_token_is_taken_before_a_refusal_and_given_up_if_it_is_wrong() {
        let (path, file, login) = open("old\n").await;
        let token = api_token::compose(&"1".repeat(16), &"2".repeat(64));
        fs::write(&path, &token).unwrap();
        file.on_interval(&login).await;
        assert_eq!(password(&login), token);
        login.take_proposal();
        file.on_interval(&login).await;
        assert_eq!(password(&login), "old");
        file.on_refusal(&login, login.credentials().as_ref()).await;
        assert_eq!(password(&login), token, "the file counts again once the old token is refused too");
    }

    /// A JWT of the greatest length that servers accept.
    fn long_jwt(signature: char) -> String {
        let start = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.";
        format!("{start}{}", signature.to_string().repeat(jwt::BYTES_MAX - start.len()))
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_jwt_in_a_projected_volume_is_followed() {
        use std::os::unix::fs::{PermissionsExt as _, symlink};

        let volume = tempfile::tempdir().unwrap();
        let at = |name: &str| volume.path().join(name);
        // The kubelet writes a new directory, and replaces the link to it.
        let project = |version: &str, content: &str, mode: u32| {
            fs::create_dir(at(version)).unwrap();
            let token = at(version).join("token");
            fs::write(&token, content).unwrap();
            fs::set_permissions(&token, fs::Permissions::from_mode(mode)).unwrap();
            symlink(version, at("..data_tmp")).unwrap();
            fs::rename(at("..data_tmp"), at("..data")).unwrap();
        };
        project("..1", &long_jwt('a'), 0o640);
        symlink("..data/token", at("token")).unwrap();
        let mut credentials = Credentials::new("ann", "");
        let file = PasswordFile::open(at("token"), Some(&mut credentials)).await.unwrap();
        let login = Login::new(Some(credentials));

        project("..2", "", 0o644);
        file.on_interval(&login).await;
        assert_eq!(password(&login), long_jwt('a'), "an empty file");
        fs::remove_dir_all(at("..2")).unwrap();
        file.on_interval(&login).await;
        assert_eq!(password(&login), long_jwt('a'), "a missing file");
        project("..3", &long_jwt('b'), 0o644);
        file.on_interval(&login).await;
        assert_eq!(password(&login), long_jwt('b'));
        project("..4", &long_jwt('c'), 0o640);
        file.on_refusal(&login, login.credentials().as_ref()).await;
        assert_eq!(password(&login), long_jwt('c'));
    }

    #[tokio::test]
    async fn the_previous_jwt_is_used_until_a_server_can_check_the_renewed_one() {
        let (path, file, login) = open(&long_jwt('a')).await;
        fs::write(&path, long_jwt('b')).unwrap();
        file.on_interval(&login).await;
        file.on_not_ready(&login, login.credentials().as_ref());
        assert_eq!(password(&login), long_jwt('a'));
        file.on_interval(&login).await;
        file.on_accepted(login.credentials().as_ref());
        file.on_not_ready(&login, login.credentials().as_ref());
        assert_eq!(password(&login), long_jwt('b'), "an accepted JWT stays");
    }

    #[tokio::test]
    async fn errors_and_debug_output_hide_a_misplaced_jwt() {
        let token = long_jwt('z');
        let mut credentials = Credentials::new(token.clone(), "");
        let error = PasswordFile::open(token.into(), Some(&mut credentials)).await.err().unwrap();
        let shown = format!("{error} {error:?} {credentials:?}");
        assert!(shown.contains("eyJ…") && !shown.contains("zzzz"), "{shown}");
    }

    #[tokio::test]
    async fn a_password_is_taken_only_after_a_refusal() {
        let (path, file, login) = open("old").await;
        fs::write(&path, "new").unwrap();
        file.on_interval(&login).await;
        assert_eq!(password(&login), "old");
        login.record_refusal(login.credentials());
        file.on_interval(&login).await;
        assert_eq!(password(&login), "new");
    }

    #[tokio::test]
    async fn the_file_does_not_undo_what_the_program_has_set() {
        let (path, file, login) = open("old").await;
        login.set(Credentials::new("ann", "changed"));
        file.on_refusal(&login, login.credentials().as_ref()).await;
        assert_eq!(password(&login), "changed");
        login.set(Credentials::new("bob", "of bob"));
        fs::write(&path, "new").unwrap();
        file.on_refusal(&login, login.credentials().as_ref()).await;
        assert_eq!(password(&login), "of bob");
    }
}
