//! Finds the socket addresses of a node, and remembers them for a while.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft_engine::HumanTime;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::task;

/// Finds the socket addresses of a node.
///
/// [`Dns`] is the default. A map of addresses is a fixed table, for nodes that the name service does not
/// know. Implement this trait to ask something else, such as a registry of services.
#[async_trait]
pub trait Resolver: Send + Sync + 'static {
    /// Returns the socket addresses for `address`, which has the form `host:port` and comes from the
    /// membership. A connection is tried to each of them, in this order.
    ///
    /// The call may take up to a minute. It continues after the connection attempt that needed it has given
    /// up, and the next attempt uses its result.
    ///
    /// # Errors
    /// If the lookup fails. The last successful result is then used, if there is one.
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>>;
}

/// Resolves names through the system's name service. A hanging lookup does not prevent the process from
/// exiting.
#[derive(Clone, Copy, Debug, Default)]
pub struct Dns;

#[async_trait]
impl Resolver for Dns {
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(numbers) = address.parse() {
            return Ok(vec![numbers]);
        }
        if openraft_adapters::system::is_simulated() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "a simulation has no name service"));
        }
        let address = address.to_owned();
        detached(move || Ok(address.to_socket_addrs()?.collect())).await
    }
}

/// Runs an uncancellable call on its own thread. A runtime that shuts down would wait for it if it ran on one
/// of the runtime's blocking threads.
async fn detached<T: Send + 'static>(call: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let (answer, answered) = oneshot::channel();
    std::thread::Builder::new().name("lookup".to_owned()).spawn(move || drop(answer.send(call())))?;
    answered.await.map_err(io::Error::other)?
}

#[async_trait]
impl Resolver for BTreeMap<String, SocketAddr> {
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let found = self.get(address).copied();
        found
            .map(|found| vec![found])
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it is not in the address table"))
    }
}

/// How long a result is reused. This saves lookups when several connections to a node are opened in a row.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Results older than this are evicted once the cache has [`EVICTION_THRESHOLD`] entries.
const EVICTION_AGE: Duration = Duration::from_secs(3600);
const EVICTION_THRESHOLD: usize = 1024;

/// When a lookup is abandoned so that another can start. With three dead name servers, the system needs half
/// of this.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs at most one lookup per address at a time, always to completion, and caches the results.
pub(crate) struct Lookups {
    resolver: Arc<dyn Resolver>,
    cache: Arc<Mutex<LookupCache>>,
}

#[derive(Default)]
struct LookupCache {
    answers: BTreeMap<String, Resolved>,
    running: BTreeMap<String, Lookup>,
}

struct Resolved {
    found: Vec<SocketAddr>,
    at: Instant,
    /// Whether a connection to these addresses has failed since.
    failed: bool,
}

#[derive(Clone)]
struct Lookup {
    begun: Instant,
    /// The addresses or the error. `None` while the lookup is running.
    result: watch::Receiver<Option<Result<Vec<SocketAddr>, String>>>,
}

impl Lookups {
    pub(crate) fn new(resolver: Arc<dyn Resolver>) -> Self {
        Self { resolver, cache: Arc::default() }
    }

    /// Returns the socket addresses for `address`. It waits for the resolver until the lookup has taken as
    /// long as `within`, so a name that hangs delays only the first callers. After that, it returns the last
    /// answer if there was one.
    ///
    /// # Errors
    /// The reason, as a sentence for an operator.
    pub(crate) async fn resolve(&self, address: &str, within: Duration) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let Lookup { begun, mut result } = {
            let mut cache = self.cache.lock();
            match cache.answers.get(address) {
                Some(answer) if !answer.failed && answer.at.elapsed() < CACHE_TTL => {
                    return Ok(answer.found.clone());
                }
                _ => self.lookup(&mut cache, address),
            }
        };
        let ended =
            async { result.wait_for(Option::is_some).await.ok().and_then(|result| (*result).clone()) };
        let cause = match timeout_at(begun + within.min(LOOKUP_TIMEOUT), ended).await {
            Ok(Some(Ok(found))) => return Ok(found),
            Ok(Some(Err(cause))) => cause,
            Ok(None) => "the lookup was aborted".to_owned(),
            Err(_) => no_answer(within),
        };
        if let Some(answer) = self.cache.lock().answers.get(address) {
            return Ok(answer.found.clone());
        }
        Err(format!(
            "the host name in {address} cannot be resolved ({cause}): check its spelling and your DNS setup"
        ))
    }

    /// Returns the running lookup for `address`, or starts one.
    fn lookup(&self, cache: &mut LookupCache, address: &str) -> Lookup {
        // A task that has panicked, or whose runtime has ended, has left its entry behind.
        if let Some(lookup) = cache.running.get(address).filter(|lookup| lookup.result.has_changed().is_ok())
        {
            return lookup.clone();
        }
        let (report, result) = watch::channel(None);
        let lookup = Lookup { begun: Instant::now(), result };
        cache.running.insert(address.to_owned(), lookup.clone());
        let resolver = self.resolver.clone();
        let cache = self.cache.clone();
        let address = address.to_owned();
        task::spawn(async move {
            let result = match timeout(LOOKUP_TIMEOUT, resolver.resolve(&address)).await {
                Ok(Ok(found)) if found.is_empty() => Err("it has no address".to_owned()),
                Ok(found) => found.map_err(|error| error.to_string()),
                Err(_) => Err(no_answer(LOOKUP_TIMEOUT)),
            };
            cache.lock().ended(address, result.as_deref().ok());
            report.send_replace(Some(result));
        });
        lookup
    }

    /// Whether `address` needs no lookup, or has been resolved before.
    pub(crate) fn knows(&self, address: &str) -> bool {
        address.parse::<SocketAddr>().is_ok() || self.cache.lock().answers.contains_key(address)
    }

    /// Records that connecting to `address` failed, so that the next attempt asks the resolver again.
    pub(crate) fn failed(&self, address: &str) {
        if let Some(answer) = self.cache.lock().answers.get_mut(address) {
            answer.failed = true;
        }
    }
}

impl LookupCache {
    fn ended(&mut self, address: String, found: Option<&[SocketAddr]>) {
        self.running.remove(&address);
        let Some(found) = found else { return };
        if self.answers.len() >= EVICTION_THRESHOLD {
            self.answers.retain(|_, answer| answer.at.elapsed() < EVICTION_AGE);
        }
        self.answers.insert(address, Resolved { found: found.to_vec(), at: Instant::now(), failed: false });
    }
}

fn no_answer(within: Duration) -> String {
    format!("no answer within {}", HumanTime(within))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Gives another port with each answer, and no answer at all while it is off.
    #[derive(Default)]
    struct Counting {
        asked: AtomicUsize,
        off: AtomicUsize,
    }

    #[async_trait]
    impl Resolver for Arc<Counting> {
        async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
            if self.off.load(Ordering::Relaxed) > 0 {
                return std::future::pending().await;
            }
            let port = self.asked.fetch_add(1, Ordering::Relaxed) as u16 + 1;
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_used_for_a_while_and_after_a_failure_only_if_there_is_no_other() {
        let resolver = Arc::new(Counting::default());
        let lookups = Lookups::new(Arc::new(resolver.clone()));
        let port = async || lookups.resolve("node:1", CACHE_TTL).await.unwrap()[0].port();
        assert_eq!((port().await, port().await), (1, 1));
        tokio::time::advance(CACHE_TTL).await;
        assert_eq!((port().await, port().await), (2, 2));
        lookups.failed("node:1");
        assert_eq!((port().await, port().await), (3, 3));
        resolver.off.store(1, Ordering::Relaxed);
        lookups.failed("node:1");
        assert_eq!(port().await, 3);
        let unknown = lookups.resolve("other:1", CACHE_TTL).await.unwrap_err();
        assert!(unknown.contains("other:1") && unknown.contains("no answer within 5 s"), "{unknown}");
    }

    const SECOND: Duration = Duration::from_secs(1);

    /// Answers after five seconds, as the system does if its first name server is dead.
    struct Slow(Arc<Counting>);

    #[async_trait]
    impl Resolver for Slow {
        async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
            let found = self.0.resolve(address).await;
            tokio::time::sleep(5 * SECOND).await;
            found
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_counts_although_nobody_waits_for_it_and_is_asked_for_once() {
        let resolver = Arc::new(Counting::default());
        let (lookups, begun) = (Lookups::new(Arc::new(Slow(resolver.clone()))), Instant::now());
        for _ in 0..3 {
            assert!(lookups.resolve("node:1", SECOND).await.unwrap_err().contains("no answer within 1 s"));
        }
        assert_eq!(begun.elapsed(), SECOND, "only the first caller waits");
        tokio::time::sleep(5 * SECOND).await;
        assert_eq!(lookups.resolve("node:1", SECOND).await.unwrap()[0].port(), 1);

        // The node has moved: the old answer serves until the new one is there.
        lookups.failed("node:1");
        assert_eq!(lookups.resolve("node:1", SECOND).await.unwrap()[0].port(), 1);
        tokio::time::sleep(5 * SECOND).await;
        assert_eq!(lookups.resolve("node:1", SECOND).await.unwrap()[0].port(), 2);
        assert_eq!(resolver.asked.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_never_ends_makes_way_for_another() {
        let resolver = Arc::new(Counting { off: 1.into(), ..Counting::default() });
        let lookups = Lookups::new(Arc::new(resolver.clone()));
        lookups.resolve("node:1", SECOND).await.unwrap_err();
        resolver.off.store(0, Ordering::Relaxed);
        tokio::time::sleep(LOOKUP_TIMEOUT).await;
        lookups.resolve("node:1", SECOND).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn who_connects_only_once_can_wait_for_a_slow_name_first() {
        let resolver = Arc::new(Counting::default());
        let dialer = crate::Dialer::new(None, SECOND).with_resolver(Arc::new(Slow(resolver)));
        let begun = Instant::now();
        for _ in 0..2 {
            dialer.look_up("node:1").await;
            assert_eq!(begun.elapsed().as_secs() % 10, 5);
            tokio::time::sleep(10 * SECOND).await;
        }
    }

    #[test]
    fn a_runtime_ends_although_a_lookup_hangs() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (release, hang) = std::sync::mpsc::channel::<()>();
        let (begun, has_begun) = oneshot::channel();
        runtime.spawn(detached(move || {
            begun.send(()).unwrap();
            hang.recv_timeout(LOOKUP_TIMEOUT).map_err(io::Error::other)
        }));
        runtime.block_on(has_begun).unwrap();
        drop(runtime);
        assert!(release.send(()).is_ok(), "the runtime has waited for the end of the lookup");
    }

    #[tokio::test]
    async fn a_table_answers_for_the_names_in_it_and_no_one_is_asked_about_numbers() {
        let there = SocketAddr::from(([10, 0, 0, 7], 7000));
        let lookups = Lookups::new(Arc::new(maplit::btreemap! {"shop-1:7000".to_owned() => there}));
        assert_eq!(lookups.resolve("shop-1:7000", CACHE_TTL).await, Ok(vec![there]));
        assert!(
            lookups.resolve("shop-2:7000", CACHE_TTL).await.unwrap_err().contains("not in the address table")
        );
        let numbers = SocketAddr::from(([127, 0, 0, 1], 9));
        assert_eq!(lookups.resolve("127.0.0.1:9", CACHE_TTL).await, Ok(vec![numbers]));
    }
}
