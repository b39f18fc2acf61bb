//! The steps as boxed futures, so that an application does not compile them: see
//! [`crate::dyn_transport`].

use futures_util::future::BoxFuture;
use memberlist_security::{Fingerprint, SecretKey};

use super::manager::KeyManager;
use crate::keys::{KeyReport, KeysError};

pub(crate) fn list<'a>(keys: &'a KeyManager<'_>) -> BoxFuture<'a, KeyReport> {
    Box::pin(keys.list())
}

pub(crate) fn rotate<'a>(
    keys: &'a KeyManager<'_>,
) -> BoxFuture<'a, Result<(Fingerprint, KeyReport), KeysError>> {
    Box::pin(keys.rotate())
}

pub(crate) fn rotate_to<'a>(
    keys: &'a KeyManager<'_>,
    key: SecretKey,
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.rotate_to(key))
}

pub(crate) fn install<'a>(keys: &'a KeyManager<'_>, key: SecretKey) -> BoxFuture<'a, KeyReport> {
    Box::pin(keys.install(key))
}

pub(crate) fn activate<'a>(
    keys: &'a KeyManager<'_>,
    key: Fingerprint,
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.activate(key))
}

pub(crate) fn remove<'a>(
    keys: &'a KeyManager<'_>,
    key: Fingerprint,
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.remove(key))
}

pub(crate) fn give_up<'a>(
    keys: &'a KeyManager<'_>,
    names: &'a [&str],
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.give_up(names))
}
