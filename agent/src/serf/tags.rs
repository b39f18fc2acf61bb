//! The tags of a member, and the file that keeps them over a restart: a JSON object of strings, as
//! in Serf.

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use memberlist::AnyTransport;
use memberlist::security::durable::{self, Access};
use memberlist::transport::blocking;
use memberlist_serf::{Serf, Tags};
use tokio::sync::Mutex;

use crate::text_file;

/// A tag from the command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Tag {
    key: String,
    value: String,
}

impl FromStr for Tag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').ok_or("expected a tag in the form KEY=VALUE")?;
        Ok(Self { key: key.to_owned(), value: value.to_owned() })
    }
}

impl Tag {
    pub(crate) fn all(tags: Tags) -> Vec<Self> {
        tags.into_iter().map(|(key, value)| Self { key, value }).collect()
    }

    pub(crate) fn collect(tags: &[Self]) -> Tags {
        tags.iter().map(|tag| (tag.key.clone(), tag.value.clone())).collect()
    }

    /// Changes these tags. An empty value removes the tag.
    fn apply(self, tags: &mut Tags) {
        if self.value.is_empty() {
            tags.remove(&self.key);
        } else {
            tags.insert(self.key, self.value);
        }
    }
}

/// The path of the file, if there is one. Changes of the tags hold the lock, so that none is lost.
pub(crate) struct TagsFile(Mutex<Option<PathBuf>>);

impl TagsFile {
    pub(crate) fn new(path: Option<PathBuf>) -> Self {
        Self(Mutex::new(path))
    }

    /// Reads the tags. A missing or empty file has none.
    pub(crate) fn read(path: &Path) -> Result<Tags, String> {
        let named = |error: String| format!("--tags-file {}: {error}", path.display());
        let bytes = match text_file::read_settings(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| named(error.to_string()))?,
        };
        let text = text_file::decode(&bytes).map_err(|error| named(error.to_owned()))?;
        if text.trim().is_empty() {
            return Ok(Tags::new());
        }
        // Serf writes `null` if it has no tags.
        let tags: Option<Tags> = serde_json::from_str(text)
            .map_err(|error| named(format!("expected a JSON object of strings: {error}")))?;
        Ok(tags.unwrap_or_default())
    }

    /// Changes the tags of the member, stores them, and returns them.
    pub(crate) async fn change(
        &self,
        serf: &Serf<AnyTransport>,
        changes: Vec<Tag>,
    ) -> Result<Tags, String> {
        let path = self.0.lock().await;
        let mut tags = serf.tags();
        for tag in changes {
            tag.apply(&mut tags);
        }
        serf.set_tags(tags.clone()).await.map_err(|error| error.to_string())?;
        if let Some(path) = &*path {
            let file = path.clone();
            let content = tags.clone();
            let written = blocking::run(move || write(&file, &content)).await;
            let aborted = || Err(io::Error::other("the write was aborted"));
            written.unwrap_or_else(aborted).map_err(|error| {
                let path = path.display();
                format!("the new tags will be lost on restart; could not write {path}: {error}")
            })?;
        }
        Ok(tags)
    }
}

/// Replaces the file, or the target of a symbolic link.
fn write(path: &Path, tags: &Tags) -> io::Result<()> {
    let path = durable::target(path);
    durable::try_remove_leftovers(&path);
    let content = serde_json::to_vec_pretty(tags)?;
    durable::replace(&path, &content, Access::Owner.or_as_existing(&path))
}
