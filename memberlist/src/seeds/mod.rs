//! Seeds, and their resolution to addresses. `handle::join` contacts the addresses.
//!
//! [`Seeds`] has the forms in which callers pass seeds. [`resolve`] looks up host names, with the
//! [`system`]'s resolver or with `dns`. Blocking lookups run on [`detached`] threads.

pub mod address;
mod detached;
#[cfg(feature = "dns")]
pub(crate) mod dns;
mod in_flight;
pub(crate) mod mistakes;
pub(crate) mod resolve;
mod system;
pub(crate) mod target;

use std::net::SocketAddr;

/// The seeds of a [join](crate::Memberlist::join): one address, one string, or several of either.
///
/// A string is written as `[name/]host[:port]`, and may list several seeds with commas. The
/// compiler finds `Form`, which only separates the implementations.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a list of seeds",
    note = "pass a `SocketAddr`, a `&str`, or an array, slice or `Vec` of either"
)]
pub trait Seeds<Form> {
    /// Returns each seed as text.
    fn into_texts(self) -> Vec<String>;
}

impl<I: IntoIterator> Seeds<Vec<String>> for I
where
    I::Item: AsRef<str>,
{
    fn into_texts(self) -> Vec<String> {
        self.into_iter().map(|seed| seed.as_ref().to_owned()).collect()
    }
}

impl<I: IntoIterator<Item = SocketAddr>> Seeds<Vec<SocketAddr>> for I {
    fn into_texts(self) -> Vec<String> {
        self.into_iter().map(|seed| seed.to_string()).collect()
    }
}

impl<'a, I: IntoIterator<Item = &'a SocketAddr>> Seeds<Vec<&'a SocketAddr>> for I {
    fn into_texts(self) -> Vec<String> {
        self.into_iter().map(ToString::to_string).collect()
    }
}

macro_rules! one_seed {
    ($($type:ty),*) => {$(
        impl Seeds<Self> for $type {
            fn into_texts(self) -> Vec<String> {
                vec![self.to_string()]
            }
        }
    )*};
}

one_seed!(SocketAddr, &SocketAddr, &str, &String, String);
