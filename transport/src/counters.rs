//! Counters for the statistics of transports.

use std::sync::atomic::{AtomicU64, Ordering};

/// Defines a struct of counts and a struct of [`Counter`]s.
///
/// The first has public fields, and lists them by name with `counts`. The second has a method
/// `snapshot` that returns the first.
///
/// ```
/// memberlist_transport::counters! {
///     /// Counts since the start.
///     pub struct Stats, live: Counters {
///         /// Packets sent.
///         packets_sent,
///     }
/// }
/// let counters = Counters::default();
/// counters.packets_sent.add_one();
/// assert_eq!(counters.snapshot().packets_sent, 1);
/// assert_eq!(counters.snapshot().counts().next(), Some(("packets_sent", 1)));
/// ```
#[macro_export]
macro_rules! counters {
    ($(#[$about:meta])+ pub struct $stats:ident, live: $counters:ident {
        $($(#[$($doc:tt)*])+ $name:ident,)*
    }) => {
        $(#[$about])+
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $stats {
            $($(#[$($doc)*])+ pub $name: u64,)*
        }

        impl $stats {
            /// Returns each count with its name, in the order of the fields.
            pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }

        impl $crate::CountDocs for $stats {
            const DOCS: &'static [(&'static str, &'static [&'static str])] =
                &[$((stringify!($name), &[$($crate::doc_line!($($doc)*)),+]),)*];
        }

        /// The counters behind the counts.
        #[derive(Debug, Default)]
        pub(crate) struct $counters {
            $(pub(crate) $name: $crate::Counter,)*
        }

        impl $counters {
            pub(crate) fn snapshot(&self) -> $stats {
                $stats { $($name: self.$name.get(),)* }
            }
        }
    };
}

/// Evaluates to the text of a `doc` attribute, or to an empty string for any other attribute.
#[doc(hidden)]
#[macro_export]
macro_rules! doc_line {
    (doc = $text:literal) => {
        $text
    };
    ($($other:tt)*) => {
        ""
    };
}

/// The doc comments of a struct of [`counters!`].
pub trait CountDocs {
    /// The name of each count, and the lines of its comment.
    const DOCS: &'static [(&'static str, &'static [&'static str])];

    /// Returns the name of each count with its help text: the first paragraph, without Markdown.
    fn help_texts() -> Vec<(&'static str, String)> {
        Self::DOCS.iter().map(|(name, lines)| (*name, help_text(lines))).collect()
    }
}

fn help_text(lines: &[&str]) -> String {
    let lines = lines.iter().map(|line| line.trim());
    let paragraph = lines.skip_while(|line| line.is_empty()).take_while(|line| !line.is_empty());
    let mut text = paragraph.collect::<Vec<_>>().join(" ");

    // A link has the form `[text](target)`.
    while let Some((before, link)) = text.split_once("](") {
        let after = link.split_once(')').map_or("", |(_, after)| after);
        text = format!("{before}{after}");
    }
    text.replace(['[', ']', '`'], "")
}

/// A counter that only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn add_one(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Returns the current count.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
#[allow(unreachable_pub, reason = "the macro defines public items")]
mod tests {
    use super::CountDocs;

    macro_rules! with_attribute {
        (#[$attribute:meta]) => {
            crate::counters! {
                /// Counts.
                pub struct Stats, live: Counters {
                    /// Streams refused because [`max_streams`](crate::Config::max_streams) were
                    /// open (see [`Config`]).
                    ///
                    /// Details.
                    refused,
                    #[allow(dead_code)]
                    #[doc = "Bytes of `packets`."]
                    bytes,
                    #[$attribute]
                    other,
                }
            }
        };
    }
    with_attribute!(#[doc = concat!("a", "b")]);

    #[test]
    fn a_help_text_is_the_first_paragraph_without_markdown() {
        let expected = [
            ("refused", "Streams refused because max_streams were open (see Config)."),
            ("bytes", "Bytes of packets."),
            ("other", ""),
        ];
        assert_eq!(Stats::help_texts(), expected.map(|(name, help)| (name, help.to_owned())));
        assert_eq!(Counters::default().snapshot().counts().count(), expected.len());
    }
}
