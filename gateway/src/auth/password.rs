//! Passwords: Argon2id, on threads that serve no connections, with limited concurrency.
//!
//! One hash takes [`MEMORY_KIB`] of memory and some 20 ms of a core, on purpose. The number of concurrent hashes is
//! limited (see [`Hasher::new`]), so a flood of logins cannot use more memory or more cores than that. Of
//! each address and of each name, at most as many logins are in the common queue as hashes can run; the
//! others wait behind them. So a flood delays the login of another user by a few hashes, also one from the
//! same address.
//!
//! A thread that computes for 20 ms delays others by milliseconds. So a hash is computed at the lowest priority first.
//! If that takes longer than [`LOW_PRIORITY_TIMEOUT`], because the machine is busy, the same hash is computed again at
//! normal priority. The first attempt ends some time later, and until it does, no other one starts in its place.
//!
//! A user who has logged in before needs no new hash; see [`PasswordCache`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use argon2::Params;
use argon2::password_hash::Error;
use argon2::password_hash::phc::PasswordHash;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use vaylix_consensus::throttle;
use vaylix_fairness::network;
use vaylix_proto::{ErrorReply, Text};

use super::argon::{self, DECOY, MEMORY_KIB, PASSES};
use super::hash_queues::{HashQueues, Place, Source};
use super::password_cache::PasswordCache;
use super::secret::Secret;
use crate::errors;

/// Most concurrent hashes, however many cores there are.
const CONCURRENCY_MAX: usize = 4;
/// Several concurrent hashes take at most this part of the memory limit (1/8).
const MEMORY_DIVISOR: u64 = 8;

/// Time limit of a hash at the lowest priority. Several times what it takes on an idle machine.
const LOW_PRIORITY_TIMEOUT: Duration = Duration::from_millis(250);

/// Shortest password of CREATE USER and ALTER USER, in bytes.
pub(crate) const LEN_MIN: usize = 12;

/// The password policy of CREATE USER and ALTER USER: long enough, with an ASCII letter and an ASCII digit. Returns all
/// rules that the password breaks, as text; none if it is accepted.
pub fn weakness(password: &str) -> Option<String> {
    let bytes = password.as_bytes();
    let rules = [
        (bytes.len() >= LEN_MIN, format!("at least {LEN_MIN} bytes")),
        (bytes.iter().any(u8::is_ascii_alphabetic), "a letter from a to z".to_owned()),
        (bytes.iter().any(u8::is_ascii_digit), "a digit".to_owned()),
    ];
    let broken: Vec<_> = rules.into_iter().filter(|(holds, _)| !holds).map(|(_, rule)| rule).collect();
    (!broken.is_empty()).then(|| broken.join(" and "))
}

/// Whether a hash from elsewhere can be verified, at not much more than the cost of this release's own.
pub fn is_usable_hash(hash: &str) -> bool {
    let is_bounded = |params: Params| params.m_cost() <= 4 * MEMORY_KIB && params.t_cost() <= 4 * PASSES;
    PasswordHash::new(hash)
        .is_ok_and(|hash| hash.hash.is_some() && Params::try_from(&hash).is_ok_and(is_bounded))
}

/// Hashes and verifies passwords on other threads, a few at a time.
pub struct Hasher {
    permits: Arc<Semaphore>,
    /// Permits for hashes at the lowest priority.
    low_priority: Arc<Semaphore>,
    queues: HashQueues,
    pub(super) cache: PasswordCache,
}

impl Hasher {
    /// A hasher that leaves one core to other work, if there is more than one, and most of the memory.
    pub(crate) fn new(memory_limit_bytes: Option<u64>) -> Result<Self, ErrorReply> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let concurrency = concurrency(cores, memory_limit_bytes);
        let permits = || Arc::new(Semaphore::new(concurrency));
        Ok(Self {
            permits: permits(),
            low_priority: permits(),
            queues: HashQueues::new(concurrency),
            cache: PasswordCache::new()?,
        })
    }

    /// The PHC string of `password` with a fresh salt.
    pub async fn hash(&self, password: Secret) -> Result<String, ErrorReply> {
        let permit = self.acquire().await?;
        run_job(permit, Arc::clone(&self.low_priority), move || argon::hash(password.expose().as_bytes()))
            .await
    }

    /// Whether `password` matches this hash. Without a hash (the user may not log in) the result is false, after the
    /// same work.
    ///
    /// # Errors
    /// `SRV-009` when the stored hash is unreadable.
    pub async fn verify(&self, password: Secret, hash: Option<String>) -> Result<bool, ErrorReply> {
        self.check(self.acquire().await?, password, hash).await
    }

    /// As [`Hasher::verify`], for a login of `user` from `address`. A password that was right before is not
    /// hashed again, so the duration reveals the result: the caller must count the attempt even if its client leaves.
    pub(crate) async fn verify_for(
        &self,
        user: &str,
        address: IpAddr,
        password: Secret,
        hash: Option<String>,
    ) -> Result<bool, ErrorReply> {
        // Before waiting, so that password guessing from the same address does not delay this login.
        if self.is_cached(&password, hash.as_deref()) {
            return Ok(true);
        }
        let (permit, _places) = self.acquire_for(user, address).await?;
        // A login with the same password may have been checked in the meantime.
        if self.is_cached(&password, hash.as_deref()) {
            return Ok(true);
        }
        self.check(permit, password, hash).await
    }

    /// A permit to compute a hash for a login, and its places in the queues, to be held until the login has
    /// been checked.
    async fn acquire_for(
        &self,
        user: &str,
        address: IpAddr,
    ) -> Result<(OwnedSemaphorePermit, [Place<'_>; 3]), ErrorReply> {
        let user = Text::from(user);
        let address = network(address);
        // The name's queue comes last. Any client can claim a name, and must not block that queue while it
        // waits in the queue of its address.
        let places = [
            self.queues.pass(Source::UserAt(user.clone(), address)).await?,
            self.queues.pass(Source::Address(address)).await?,
            self.queues.pass(Source::User(user)).await?,
        ];
        Ok((self.acquire().await?, places))
    }

    /// Waits behind the other passwords that this user sets. Hold the result while hashing for the change.
    pub async fn queue_change(&self, user: Text) -> Result<impl Send + use<'_>, ErrorReply> {
        self.queues.pass(Source::Changes(user)).await
    }

    fn is_cached(&self, password: &Secret, hash: Option<&str>) -> bool {
        let hash = hash.unwrap_or(&DECOY);
        let proof = self.cache.proof(hash, password);
        proof.is_some_and(|proof| self.cache.contains(&proof, Instant::now()))
    }

    async fn check(
        &self,
        permit: OwnedSemaphorePermit,
        password: Secret,
        hash: Option<String>,
    ) -> Result<bool, ErrorReply> {
        let is_known = hash.is_some();
        let hash = hash.unwrap_or_else(|| DECOY.clone());
        let proof = self.cache.proof(&hash, &password);
        let is_right = run_job(permit, Arc::clone(&self.low_priority), move || {
            argon::verify(password.expose().as_bytes(), &hash)
        })
        .await?;
        let is_right = is_known && is_right;
        if is_right && let Some(proof) = proof {
            self.cache.insert(&proof, Instant::now());
        }
        Ok(is_right)
    }

    /// Makes every later hash fail.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn close(&self) {
        self.permits.close();
    }

    /// Keeps all hashes waiting until the result is dropped.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) async fn pause(&self) -> OwnedSemaphorePermit {
        let first = self.acquire().await.expect("the hasher is open");
        let others = u32::try_from(self.permits.available_permits()).expect("there are few permits");
        let mut all = Arc::clone(&self.permits).acquire_many_owned(others).await.expect("it is open");
        all.merge(first);
        all
    }

    async fn acquire(&self) -> Result<OwnedSemaphorePermit, ErrorReply> {
        Arc::clone(&self.permits).acquire_owned().await.map_err(|_| errors::closed())
    }
}

/// Runs `job`, at the lowest priority if one of the `low_priority` permits is free. `permit` is held until the job has
/// ended, even if its caller has gone.
async fn run_job<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    low_priority: Arc<Semaphore>,
    job: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
) -> Result<T, ErrorReply> {
    let job = Arc::new(job);
    let done = tokio::spawn(async move {
        let result = match run_low_priority(low_priority, Arc::clone(&job)).await {
            Some(result) => Ok(result),
            None => tokio::task::spawn_blocking(move || job()).await,
        };
        drop(permit);
        result
    });
    done.await.map_err(|_| errors::closed())?.map_err(|_| errors::closed())?.map_err(|error| {
        tracing::error!(%error, "password hashing failed");
        errors::hashing_failed()
    })
}

/// The result of `job` at the lowest priority; none if that takes too long.
async fn run_low_priority<T: Send + 'static>(
    permits: Arc<Semaphore>,
    job: Arc<impl Fn() -> T + Send + Sync + 'static>,
) -> Option<T> {
    let permit = permits.try_acquire_owned().ok()?;
    let (done, result) = oneshot::channel();
    let hash = move || {
        let result = job();
        // Released before the caller can start the next job.
        drop(permit);
        // The caller has stopped waiting if it took too long.
        _ = done.send(result);
    };
    if let Err(error) = throttle::spawn_nicest("password", Box::new(hash)) {
        tracing::debug!(%error, "cannot start password hashing thread");
        return None;
    }
    timeout(LOW_PRIORITY_TIMEOUT, result).await.ok()?.ok()
}

/// How many hashes run at once. Each may have a second attempt, which takes as much memory.
fn concurrency(cores: usize, memory_limit_bytes: Option<u64>) -> usize {
    let hash_bytes = 2 * 1024 * u64::from(MEMORY_KIB);
    let fitting =
        memory_limit_bytes.and_then(|limit| usize::try_from(limit / MEMORY_DIVISOR / hash_bytes).ok());
    cores.saturating_sub(1).min(fitting.unwrap_or(usize::MAX)).clamp(1, CONCURRENCY_MAX)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;
    use std::time::{Duration, Instant};

    use parking_lot::Mutex;
    use tokio::task::{JoinSet, yield_now};
    use vaylix_proto::Code;

    use super::{DECOY, Hasher, Source, concurrency, is_usable_hash, run_job, weakness};
    use crate::auth::secret::Secret;

    const PATIENCE: Duration = Duration::from_secs(60);
    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const ELSEWHERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    /// Waits until `count` logins are in progress.
    async fn wait_for_logins(hasher: &Hasher, count: usize) {
        let begun = Instant::now();
        while hasher.queues.count(|source| matches!(source, Source::UserAt(..))) != count {
            assert!(begun.elapsed() < PATIENCE, "not {count} logins");
            yield_now().await;
        }
    }

    #[test]
    fn the_policy_counts_bytes_and_requires_a_letter_and_a_digit() {
        for strong in ["abcdefghijk1", "1éééééa", "            a1"] {
            assert_eq!(weakness(strong), None, "{strong:?}");
        }
        for (weak, broken) in [
            ("short1", "at least 12 bytes"),
            ("nodigitsinhere", "a digit"),
            ("123456789012", "a letter from a to z"),
            ("abcdefghij1", "at least 12 bytes"),
            ("éééééé1", "a letter from a to z"),
            ("weak", "at least 12 bytes and a digit"),
            ("", "at least 12 bytes and a letter from a to z and a digit"),
        ] {
            assert_eq!(weakness(weak).as_deref(), Some(broken), "{weak:?}");
        }
    }

    #[tokio::test]
    async fn only_the_right_password_of_a_known_user_verifies() {
        let hasher = Hasher::new(None).unwrap();
        let hash = hasher.hash("correct horse".into()).await.unwrap();
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        assert_ne!(hash, hasher.hash("correct horse".into()).await.unwrap(), "salted");
        assert!(is_usable_hash(&hash) && !is_usable_hash("$argon2id$x"));
        assert!(!is_usable_hash(&hash.replace("m=19456", "m=19456000")), "it would take 19 GB");
        assert!(hasher.verify("correct horse".into(), Some(hash.clone())).await.unwrap());
        assert!(!hasher.verify("correct hors".into(), Some(hash)).await.unwrap());
        assert!(!hasher.verify("".into(), None).await.unwrap());
    }

    #[tokio::test]
    async fn the_decoy_costs_as_much_as_a_real_hash() {
        let hash = Hasher::new(None).unwrap().hash("correct horse".into()).await.unwrap();
        let parameters = |hash: &str| hash.rsplitn(3, '$').last().map(str::to_owned);
        assert_eq!((parameters(&DECOY), DECOY.len()), (parameters(&hash), hash.len()));
    }

    #[tokio::test]
    async fn a_password_that_was_right_is_not_hashed_again() {
        let hasher = Hasher::new(None).unwrap();
        let hash = hasher.hash("correct horse".into()).await.unwrap();
        let verify = |password: &str| hasher.verify_for("ann", HERE, password.into(), Some(hash.clone()));
        assert!(verify("correct horse").await.unwrap());
        // From now on a login waits for a permit only if its password is wrong.
        let _all = hasher.pause().await;
        assert!(verify("correct horse").await.unwrap());
        assert!(tokio::time::timeout(Duration::from_millis(100), verify("correct hors")).await.is_err());
    }

    /// After a failover all clients of a service log in at once, with one password.
    #[tokio::test]
    async fn logins_that_wait_while_the_same_password_is_verified_need_no_hash() {
        let hasher = Arc::new(Hasher::new(None).unwrap());
        let all = hasher.pause().await;
        // Verifying this hash fails, so only the cache can accept a login.
        let hash = "unreadable";
        let mut logins = JoinSet::new();
        for _ in 0..400 {
            let hasher = Arc::clone(&hasher);
            logins.spawn(async move {
                hasher.verify_for("ann", HERE, "correct horse".into(), Some(hash.to_owned())).await
            });
        }
        wait_for_logins(&hasher, 400).await;
        let proof = hasher.cache.proof(hash, &Secret::from("correct horse")).unwrap();
        hasher.cache.insert(&proof, Instant::now());
        drop(all);
        while let Some(verified) = logins.join_next().await {
            assert_eq!(verified.unwrap(), Ok(true));
        }
    }

    #[tokio::test]
    async fn an_unreadable_hash_is_an_error_and_not_a_refusal() {
        let hasher = Hasher::new(None).unwrap();
        let refusal = hasher.verify("x".into(), Some("not a hash".into())).await.unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::AuthenticationConfigurationInvalid));
    }

    /// How many of a flood of logins are served before a later one of `ann` from [`HERE`], for each hash that
    /// can run at once.
    async fn served_before(flood: impl Fn(u8) -> (String, IpAddr)) -> usize {
        let hasher = Arc::new(Hasher::new(None).unwrap());
        let all = hasher.pause().await;
        let concurrency = all.num_permits();
        let served = Arc::new(Mutex::new(Vec::new()));
        let mut logins = JoinSet::new();
        let mut log_in = |(user, address): (String, IpAddr)| {
            let hasher = Arc::clone(&hasher);
            let served = Arc::clone(&served);
            logins.spawn(async move {
                let _permit = hasher.acquire_for(&user, address).await.unwrap();
                served.lock().push(user == "ann" && address == HERE);
                yield_now().await;
            })
        };
        for number in 0..100 {
            log_in(flood(number));
        }
        wait_for_logins(&hasher, 100).await;
        log_in(("ann".to_owned(), HERE));
        let cancelled = log_in(flood(0));
        wait_for_logins(&hasher, 102).await;
        cancelled.abort();
        wait_for_logins(&hasher, 101).await;
        drop(all);
        while logins.join_next().await.is_some() {}
        assert_eq!(served.lock().len(), 101);
        assert!(hasher.queues.is_empty(), "ended logins are removed");
        let before = served.lock().iter().position(|is_own| *is_own).unwrap();
        before.div_ceil(concurrency)
    }

    #[tokio::test]
    async fn a_flood_of_one_address_or_one_user_delays_other_logins_by_a_few_hashes() {
        let many_names = served_before(|number| (format!("user{number}"), ELSEWHERE)).await;
        let same_name = served_before(|_| ("ann".to_owned(), ELSEWHERE)).await;
        let same_address = served_before(|_| ("bob".to_owned(), HERE)).await;
        let many_addresses = served_before(|number| ("bob".to_owned(), [198, 51, 100, number].into())).await;
        assert_eq!([many_names, same_name, same_address, many_addresses], [1; 4]);
    }

    #[test]
    fn concurrent_hashes_fit_the_cores_and_the_memory_limit() {
        let of_limit =
            [Some(128), Some(640), Some(4096), None].map(|mib| concurrency(16, mib.map(|mib| mib << 20)));
        assert_eq!(of_limit, [1, 2, 4, 4]);
        assert_eq!([1, 2, 3].map(|cores| concurrency(cores, None)), [1, 1, 2]);
    }

    /// If a job gets no time at the lowest priority, it runs again at normal priority, and the caller gets one result.
    #[tokio::test]
    async fn a_busy_machine_hashes_at_normal_priority() {
        let hasher = Hasher::new(None).unwrap();
        let concurrency = hasher.permits.available_permits();
        let may_end = Arc::new(AtomicBool::new(false));
        let is_low_priority = || thread::current().name() == Some("password");
        let job = {
            let may_end = Arc::clone(&may_end);
            move || {
                let is_starved = is_low_priority();
                while is_starved && !may_end.load(Ordering::SeqCst) {
                    thread::sleep(Duration::from_millis(1));
                }
                Ok(is_starved)
            }
        };
        let permit = hasher.acquire().await.unwrap();
        assert!(!run_job(permit, Arc::clone(&hasher.low_priority), job).await.unwrap());
        assert_eq!(hasher.permits.available_permits(), concurrency, "the permit is released");
        assert_eq!(
            hasher.low_priority.available_permits(),
            concurrency - 1,
            "the low-priority permit is still held"
        );
        assert!(hasher.verify("x".into(), None).await.is_ok());
        may_end.store(true, Ordering::SeqCst);
    }

    /// On a runtime with a single thread, other tasks run while a password is hashed.
    #[tokio::test(flavor = "current_thread")]
    async fn hashing_never_occupies_a_thread_of_the_runtime() {
        let hasher = Hasher::new(None).unwrap();
        let other_task_ran = Arc::new(AtomicBool::new(false));
        let job = {
            let other_task_ran = Arc::clone(&other_task_ran);
            move || {
                let begun = Instant::now();
                while !other_task_ran.load(Ordering::SeqCst) && begun.elapsed() < PATIENCE {
                    thread::sleep(Duration::from_millis(1));
                }
                Ok(other_task_ran.load(Ordering::SeqCst))
            }
        };
        let permit = hasher.acquire().await.unwrap();
        let hashing = run_job(permit, Arc::clone(&hasher.low_priority), job);
        let other = async {
            yield_now().await;
            other_task_ran.store(true, Ordering::SeqCst);
        };
        assert!(tokio::join!(hashing, other).0.unwrap());
    }
}
