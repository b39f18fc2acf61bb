//! Why a member rejects a joining node.

use std::fmt;

use crate::names::named_enum;

named_enum! {
    /// Why a member rejects a node that joins through it.
    ///
    /// The error text that the peer sends starts with the name of the reason.
    pub enum Rejection {
        /// A live member at another address has the name. Choose another name, or stop that
        /// process.
        NameInUse => "name-in-use",
        /// The previous process with this name or address may still be running. The join retries
        /// for a while; if it still fails, try again later.
        NameNotFree => "name-not-free",
        /// The node advertises the address of a live member. Set its advertise address.
        AddressInUse => "address-in-use",
        /// The peer's application rejected the node or the merge.
        Application => "not-admitted",
        /// The node's versions or metadata are incompatible with this cluster.
        Unsuitable => "unsuitable",
        /// The peer's member table is full.
        Full => "full",
        /// The peer has left the cluster. Join through another member.
        Left => "left",
    }
}

impl Rejection {
    /// Splits a peer's error text into the reason and the message. Returns `None` if it has no
    /// reason prefix, as with Go nodes.
    pub(crate) fn parse(text: &str) -> Option<(Self, &str)> {
        let (word, rest) = text.split_once(": ")?;
        let reason = Self::VARIANTS.iter().find(|reason| reason.as_str() == word)?;
        Some((*reason, rest))
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_can_be_parsed_from_errors() {
        for reason in Rejection::VARIANTS {
            let text = format!("{reason}: n1: is taken");
            assert_eq!(Rejection::parse(&text), Some((*reason, "n1: is taken")));
        }
        assert_eq!(Rejection::parse("this is n1, not n2"), None);
        assert_eq!(Rejection::parse("node n1: speaks another version"), None);
    }
}
