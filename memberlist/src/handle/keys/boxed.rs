//! The steps as boxed futures, so that an application does not compile them: see [`crate::dyn_transport`].

use futures_util::future::BoxFuture;
use memberlist_security::{Fingerprint, SecretKey};

use super::manager::KeyManager;
use crate::keys::{KeyReport, KeysError};

pub(super) fn list<'a>(keys: &'a KeyManager<'_>) -> BoxFuture<'a, KeyReport> {
    Box::pin(keys.list())
}

pub(super) fn rotate<'a>(
    keys: &'a KeyManager<'_>,
) -> BoxFuture<'a, Result<(Fingerprint, KeyReport), KeysError>> {
    Box::pin(keys.rotate())
}

pub(super) fn rotate_to<'a>(
    keys: &'a KeyManager<'_>,
    key: SecretKey,
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.rotate_to(key))
}

pub(super) fn install<'a>(keys: &'a KeyManager<'_>, key: SecretKey) -> BoxFuture<'a, KeyReport> {
    Box::pin(keys.install(key))
}

pub(super) fn activate<'a>(
    keys: &'a KeyManager<'_>,
    key: Fingerprint,
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.activate(key))
}

pub(super) fn remove<'a>(
    keys: &'a KeyManager<'_>,
    key: Fingerprint,
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.remove(key))
}

pub(super) fn give_up<'a>(
    keys: &'a KeyManager<'_>,
    names: &'a [&str],
) -> BoxFuture<'a, Result<KeyReport, KeysError>> {
    Box::pin(keys.give_up(names))
}
