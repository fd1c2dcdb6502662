//! Keeps credentials, and renews them halfway through their lifetime.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tidewire_shared::Fault;

/// The shortest time between two requests for the same credential.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// How long an entry is kept after its renewal was due. An entry that nobody has renewed by then is
/// no longer in use.
const RETENTION: Duration = Duration::from_secs(3_600);

/// A credential with the end of its validity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiringCredential<T> {
    /// The credential.
    pub value: T,
    /// When servers stop accepting it.
    pub expires_at: SystemTime,
}

/// Cached credentials, keyed by the settings and secrets with which they are obtained.
#[derive(Debug)]
pub struct CredentialCache<K, T> {
    entries: Mutex<Vec<(K, Arc<Entry<T>>)>>,
}

#[derive(Debug)]
struct Entry<T> {
    /// Held during a request, so that only one runs at a time.
    request: Mutex<()>,
    state: Mutex<Option<State<T>>>,
}

#[derive(Clone, Debug)]
struct State<T> {
    /// The latest credential, or the latest error if no valid credential is left.
    result: Result<ExpiringCredential<T>, Fault>,
    requested_at: SystemTime,
    /// When the next request is due. Until then, callers get `result`.
    due_at: SystemTime,
}

impl<K: PartialEq, T: Clone> CredentialCache<K, T> {
    /// Creates an empty cache.
    #[must_use]
    pub const fn empty() -> Self {
        Self { entries: Mutex::new(Vec::new()) }
    }

    /// Returns the credential for `key`, and calls `request` if its renewal is due. While a
    /// credential is valid, a failed renewal is only logged, and other callers do not wait for it.
    ///
    /// # Errors
    /// The error of the latest request, if there is no valid credential.
    pub fn get(
        &self,
        key: K,
        request: impl FnOnce() -> Result<ExpiringCredential<T>, Fault>,
    ) -> Result<ExpiringCredential<T>, Fault> {
        self.get_at(key, &SystemTime::now, request)
    }

    fn get_at(
        &self,
        key: K,
        now: &dyn Fn() -> SystemTime,
        request: impl FnOnce() -> Result<ExpiringCredential<T>, Fault>,
    ) -> Result<ExpiringCredential<T>, Fault> {
        let entry = self.entry(key, now());
        let valid_credential = || {
            lock(&entry.state)
                .clone()?
                .result
                .ok()
                .filter(|credential| credential.expires_at > now())
        };
        // While another thread renews the credential, use the current one. Wait for that thread
        // only if there is no valid credential.
        let _request = match (entry.request.try_lock(), valid_credential()) {
            (Ok(guard), _) => guard,
            (Err(_), Some(credential)) => return Ok(credential),
            (Err(_), None) => lock(&entry.request),
        };
        if let Some(state) = lock(&entry.state).clone().filter(|state| state.due_at > now()) {
            return state.result;
        }

        let result = request();
        let requested_at = now();
        let time_left = |credential: &ExpiringCredential<T>| {
            credential.expires_at.duration_since(requested_at).unwrap_or_default()
        };
        // `wait` is the time until the next request. After a failed renewal, it shrinks as the
        // expiry nears, and never extends past the expiry.
        let (result, wait) = match (result, valid_credential()) {
            (Ok(credential), _) => {
                let wait = time_left(&credential) / 2;
                (Ok(credential), wait)
            }
            (Err(fault), Some(credential)) => {
                tracing::warn!(
                    seconds_left = time_left(&credential).as_secs(),
                    "cannot renew a credential: {fault}"
                );
                let wait = (time_left(&credential) / 4)
                    .clamp(RETRY_MIN, RETRY_MAX)
                    .min(time_left(&credential));
                (Ok(credential), wait)
            }
            (Err(fault), None) => (Err(fault), RETRY_MIN),
        };

        *lock(&entry.state) =
            Some(State { result: result.clone(), requested_at, due_at: requested_at + wait });
        result
    }

    /// Makes the renewal of rejected credentials due as soon as possible. `is_rejected` gets the
    /// current credential, because a slow login can fail after its own has been replaced.
    pub fn renew_early(&self, is_rejected: impl Fn(&T) -> bool) {
        for (_, entry) in lock(&self.entries).iter() {
            if let Some(state) = lock(&entry.state).as_mut()
                && state.result.as_ref().is_ok_and(|credential| is_rejected(&credential.value))
            {
                state.due_at = state.due_at.min(state.requested_at + RETRY_MIN);
            }
        }
    }

    /// Returns the entry for `key`. Before it adds a new entry, removes those that are no longer in
    /// use.
    fn entry(&self, key: K, now: SystemTime) -> Arc<Entry<T>> {
        let mut entries = lock(&self.entries);
        if let Some((_, entry)) = entries.iter().find(|(other, _)| *other == key) {
            return Arc::clone(entry);
        }
        entries.retain(|(_, entry)| {
            lock(&entry.state).as_ref().is_none_or(|state| state.due_at + RETENTION > now)
        });
        let entry = Arc::new(Entry { request: Mutex::new(()), state: Mutex::new(None) });
        entries.push((key, Arc::clone(&entry)));
        entry
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use tidewire_shared::FaultKind;

    use super::*;

    fn at(second: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(second)
    }

    /// Asks at `second`. A request returns `issued` for 100 seconds, or fails.
    fn ask(cache: &CredentialCache<(), u32>, second: u64, issued: Option<u32>) -> Option<u32> {
        let down = || Fault::new(FaultKind::TargetUnreachable, "endpoint", "is down");
        let request = || {
            issued
                .map(|value| ExpiringCredential { value, expires_at: at(second + 100) })
                .ok_or_else(down)
        };
        cache.get_at((), &|| at(second), request).ok().map(|it| it.value)
    }

    #[test]
    fn renews_halfway_and_serves_a_valid_credential_through_failures() {
        let cache = CredentialCache::empty();
        let steps = [
            (0, Some(1), Some(1)),
            (49, Some(2), Some(1)),
            (50, Some(2), Some(2)),
            (100, None, Some(2)),
            (101, Some(3), Some(2)),
            (149, None, Some(2)),
            (150, None, None),
            (151, Some(3), Some(3)),
        ];
        for (second, issued, expected) in steps {
            assert_eq!(ask(&cache, second, issued), expected, "at {second}");
        }
    }

    #[test]
    fn a_rejected_credential_is_replaced_once() {
        let cache = CredentialCache::empty();
        ask(&cache, 0, Some(1));
        cache.renew_early(|value| *value == 1);
        assert_eq!([0, 1].map(|second| ask(&cache, second, Some(2))), [Some(1), Some(2)]);

        cache.renew_early(|value| *value == 1);
        assert_eq!(ask(&cache, 10, Some(3)), Some(2));
    }

    #[test]
    fn a_valid_credential_is_served_during_its_renewal() {
        let cache = CredentialCache::empty();
        ask(&cache, 0, Some(1));
        let renewed = cache.get_at((), &|| at(60), || {
            assert_eq!(ask(&cache, 60, Some(3)), Some(1));
            Ok(ExpiringCredential { value: 2, expires_at: at(160) })
        });
        assert_eq!(renewed.unwrap().value, 2);
    }
}
