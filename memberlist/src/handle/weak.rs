//! A handle that does not keep its node running.

use std::fmt;
use std::sync::Weak;

use memberlist_transport::Transport;

use super::{Inner, Memberlist};

macro_rules! weak_handle {
    ($($default:tt)*) => {
        /// A handle that doesn't keep its node running, created by [`Memberlist::downgrade`].
        pub struct WeakMemberlist<T: Transport $($default)*> {
            pub(super) transport: Weak<T>,
            pub(super) inner: Weak<Inner>,
        }
    };
}

#[cfg(feature = "net")]
weak_handle!(= memberlist_transport_net::NetTransport);
#[cfg(not(feature = "net"))]
weak_handle!();

impl<T: Transport> WeakMemberlist<T> {
    /// Returns a handle to the node, or `None` if all its handles were dropped.
    pub fn upgrade(&self) -> Option<Memberlist<T>> {
        Some(Memberlist { inner: self.inner.upgrade()?, transport: self.transport.upgrade()? })
    }
}

impl<T: Transport> Clone for WeakMemberlist<T> {
    fn clone(&self) -> Self {
        Self { transport: Weak::clone(&self.transport), inner: Weak::clone(&self.inner) }
    }
}

impl<T: Transport> fmt::Debug for WeakMemberlist<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WeakMemberlist").finish_non_exhaustive()
    }
}
