//! Counts inbound connections per IP address.

use std::collections::HashMap;
use std::net::IpAddr;

/// Counts connections per source, to enforce a limit.
#[derive(Debug, Default)]
pub struct SourceCounts(HashMap<IpAddr, usize>);

impl SourceCounts {
    /// Returns the number of connections from this source.
    pub fn get(&self, source: IpAddr) -> usize {
        self.0.get(&source).copied().unwrap_or(0)
    }

    /// Counts a connection.
    pub fn add(&mut self, source: IpAddr) {
        *self.0.entry(source).or_default() += 1;
    }

    /// Stops counting a connection.
    pub fn remove(&mut self, source: IpAddr) {
        match self.get(source) {
            0 | 1 => self.0.remove(&source),
            count => self.0.insert(source, count - 1),
        };
    }
}

#[cfg(test)]
mod tests {
    impl super::SourceCounts {
        pub(crate) fn sources(&self) -> usize {
            self.0.len()
        }
    }
}
