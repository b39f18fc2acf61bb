//! Certificates for development: a CA, a certificate for each node, and the revocation list.

use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use memberlist::NodeId;
use memberlist::quic::{ClusterCa, TlsConfig, TlsError};
use memberlist::security::durable::{self, Access};

use crate::text_file;

/// Makes certificates for development: a CA, unless the directory has one, and a certificate for
/// each node. They are valid for 90 days. Anybody who has ca.key can admit nodes. It is needed to
/// make more certificates, not to run nodes.
#[derive(Parser, Debug)]
#[command(bin_name = "memberlist-agent certs", subcommand_negates_reqs = true)]
pub(crate) struct Certs {
    /// The directory for ca.pem, ca.key and ca.crl, and for NAME.pem and NAME.key of each node.
    /// Required. A new CA creates it
    #[arg(long, value_name = "DIR", global = true)]
    out: Option<PathBuf>,

    /// The names of the nodes. Each certificate states its node's name
    #[arg(long = "name", value_name = "NAME", num_args = 1.., required = true)]
    names: Vec<String>,

    /// Write a directory NAME for each node, for its --tls-dir: tls.crt, tls.key and ca.crt
    #[arg(long)]
    dirs: bool,

    /// Replace existing files of the nodes. The CA stays the same. NAME.replaced keeps the former
    /// certificates, which stay valid unless they are revoked
    #[arg(long)]
    force: bool,

    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Add all certificates of these nodes to the revocation list ca.crl, also in the directory of
    /// each node
    Revoke {
        /// The names of the nodes
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

/// The name of the CA's files, without extension.
const CA: &str = "ca";
/// The extension of the file with a node's former certificates.
const REPLACED: &str = "replaced";

/// The files in the directory of a node.
const DIR_CERT: &str = "tls.crt";
const DIR_KEY: &str = "tls.key";
const DIR_CA: &str = "ca.crt";
const DIR_LIST: &str = "ca.crl";

/// A file to write.
struct Pem {
    path: PathBuf,
    text: String,
    /// Whether only the owner of the file may read it.
    secret: bool,
    /// Whether it may replace an existing file without `--force`.
    replaces: bool,
}

impl Certs {
    /// Checks that each name is valid as the name of a node, of a file and in a certificate.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.out.is_none() {
            return Err("certs needs --out DIR".to_owned());
        }
        let (flag, names) = match &self.action {
            Some(_) if self.dirs || self.force || !self.names.is_empty() => {
                return Err("certs revoke takes only names and --out".to_owned());
            }
            Some(Action::Revoke { names }) => ("revoke", names),
            None => ("--name", &self.names),
        };
        let mut seen = HashSet::new();
        for name in names {
            let invalid = |why: &str| Err(format!("{flag} {name:?}: {why}"));
            NodeId::new(name).map_err(|error| format!("{flag}: {error}"))?;
            let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            if !name.chars().all(allowed) || name.starts_with('.') {
                return invalid(
                    "a name in a certificate may contain only letters, digits, \"-\", \"_\" and \".\"",
                );
            }
            if name.parse::<IpAddr>().is_ok() {
                return invalid("a name in a certificate cannot be an IP address");
            }
            // Some file systems ignore upper and lower case.
            let file = name.to_ascii_lowercase();
            let is_file_of_ca = matches!(file.split_once('.'), Some((CA, "pem" | "key" | "crl")));
            if file == CA || (self.dirs && is_file_of_ca) {
                return invalid("this name is reserved for the files of the CA");
            }
            if !seen.insert(file) {
                return invalid("this name is given twice, or two names differ only in case");
            }
        }
        Ok(())
    }

    /// Creates the content of all files, then writes them and prints their paths. After an error in
    /// a certificate or a list, nothing is written.
    pub(crate) fn make(&self) -> Result<ExitCode, String> {
        let pems = match &self.action {
            Some(Action::Revoke { names }) => self.revoke(names)?,
            None => self.issue_all()?,
        };
        for pem in &pems {
            pem.write(self.force || pem.replaces).map_err(|error| at(&pem.path, &error))?;
            print(&format!("wrote  {}", pem.path.display()))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn issue_all(&self) -> Result<Vec<Pem>, String> {
        fs::create_dir_all(self.out()).map_err(|error| at(self.out(), &error))?;
        if !self.force {
            self.refuse_to_overwrite()?;
        }
        let (ca, mut pems) = match self.existing_ca()? {
            Some(ca) => {
                print(&format!("used   {}", self.file(CA, "pem").display()))?;
                (ca, Vec::new())
            }
            None => {
                let ca = TlsConfig::cluster_ca().map_err(|error| error.to_string())?;
                let paths = ["pem", "key"].map(|extension| self.file(CA, extension));
                let pems = Pem::pair(paths, ca.cert_pem(), ca.key_pem());
                (ca, pems.into())
            }
        };
        for name in &self.names {
            pems.extend(self.keep_replaced(&ca, name)?);
            if self.dirs {
                pems.extend(self.copies_of_ca(&ca, name)?);
            }
            pems.extend(self.issue(&ca, name)?);
        }
        Ok(pems)
    }

    fn out(&self) -> &Path {
        self.out.as_deref().expect("`check` requires it")
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        // Not `with_extension`: names may have dots.
        self.out().join(format!("{name}.{extension}"))
    }

    /// Returns the paths of a node's certificate and key.
    fn files_of(&self, name: &str, in_dir: bool) -> [PathBuf; 2] {
        if in_dir {
            [DIR_CERT, DIR_KEY].map(|file| self.out().join(name).join(file))
        } else {
            ["pem", "key"].map(|extension| self.file(name, extension))
        }
    }

    fn refuse_to_overwrite(&self) -> Result<(), String> {
        let mut files = self.names.iter().flat_map(|name| self.files_of(name, self.dirs));
        match files.find(|file| file.symlink_metadata().is_ok()) {
            Some(file) => {
                Err(format!("{} already exists; use --force to replace it", file.display()))
            }
            None => Ok(()),
        }
    }

    /// Keeps the certificate that `--force` replaces, so that `revoke` finds it.
    fn keep_replaced(&self, ca: &ClusterCa, name: &str) -> Result<Option<Pem>, String> {
        let [cert, _] = self.files_of(name, self.dirs);
        // `--force` also replaces damaged files, and those of another CA.
        let old =
            read(&cert).ok().flatten().filter(|old| ca.revoke(&[old.as_bytes()], &[]).is_ok());
        let Some(old) = old else { return Ok(None) };
        let path = self.file(name, REPLACED);
        let earlier = read(&path)?.unwrap_or_default();
        Ok(Some(Pem::update(path, format!("{earlier}{}\n", old.trim_end()))))
    }

    /// Returns the CA's certificate and list for the directory of a node, unless the directory has
    /// them.
    fn copies_of_ca(&self, ca: &ClusterCa, name: &str) -> Result<Vec<Pem>, String> {
        let dir = self.out().join(name);
        let mut pems = Vec::new();
        // The file may contain a second CA, which must stay.
        if !trusts(&dir, ca) {
            let path = dir.join(DIR_CA);
            if !self.force && path.exists() {
                return Err(format!("{} lacks this CA; use --force to replace it", path.display()));
            }
            pems.push(Pem::update(path, ca.cert_pem().to_owned()));
        }
        if let Some(list) = read(&self.file(CA, "crl"))?.filter(|_| !dir.join(DIR_LIST).exists()) {
            pems.push(Pem::update(dir.join(DIR_LIST), list));
        }
        Ok(pems)
    }

    /// Returns the new revocation list, for the CA and for the directory of each node that trusts
    /// the CA.
    fn revoke(&self, names: &[String]) -> Result<Vec<Pem>, String> {
        let out = self.out();
        let no_ca =
            || format!("{} has no CA; --out must name the directory with ca.key", out.display());
        let ca = self.existing_ca()?.ok_or_else(no_ca)?;
        let mut certificates = Vec::new();
        for name in names {
            let [[flat, _], [in_dir, _]] = [false, true].map(|in_dir| self.files_of(name, in_dir));
            let paths = [flat, in_dir, self.file(name, REPLACED)];
            let found = read_checked(&paths, |file| ca.revoke(&[file], &[]))?;
            if found.is_empty() {
                return Err(format!("{} has no certificate for {name:?}", out.display()));
            }
            certificates.extend(found);
        }
        let entries = fs::read_dir(out).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let dirs = entries.map_err(|error| at(out, &error))?.into_iter().map(|entry| entry.path());
        let mut paths: Vec<_> =
            dirs.filter(|dir| trusts(dir, &ca)).map(|dir| dir.join(DIR_LIST)).collect();
        paths.sort();
        paths.insert(0, self.file(CA, "crl"));
        let earlier = read_checked(&paths, |file| ca.revoke(&[], &[file]))?;
        let [certificates, earlier] =
            [&certificates, &earlier].map(|files| Vec::from_iter(files.iter().map(Vec::as_slice)));
        let list = ca.revoke(&certificates, &earlier).map_err(|error| error.to_string())?;
        Ok(paths.into_iter().map(|path| Pem::update(path, list.clone())).collect())
    }

    /// Reads the CA of the directory, if it has one.
    fn existing_ca(&self) -> Result<Option<ClusterCa>, String> {
        let [cert, key] = ["pem", "key"].map(|extension| self.file(CA, extension));
        let alone = |there: &Path, missing: &Path| {
            let (there, missing) = (there.display(), missing.display());
            Err(format!("{there} exists, but {missing} is missing; a CA needs both files"))
        };
        match (read(&cert)?, read(&key)?) {
            (None, None) => Ok(None),
            (Some(_), None) => alone(&cert, &key),
            (None, Some(_)) => alone(&key, &cert),
            (Some(cert_pem), Some(key_pem)) => ClusterCa::from_pem(&cert_pem, &key_pem)
                .map(Some)
                .map_err(|error| format!("{} and its key: {error}", cert.display())),
        }
    }

    /// Creates the certificate of a node, and checks that the node can use it.
    fn issue(&self, ca: &ClusterCa, name: &str) -> Result<[Pem; 2], String> {
        let invalid = |error: &dyn std::fmt::Display| format!("--name {name:?}: {error}");
        let node = ca.issue(name).map_err(|error| invalid(&error))?;
        let (cert, key) = (node.cert_pem.as_bytes(), node.key_pem.as_bytes());
        let tls = TlsConfig::from_pem(cert, key, ca.cert_pem().as_bytes());
        // Not every node name is a valid DNS name: two dots in a row are invalid, for example.
        match tls.and_then(|tls| tls.bind_names(true)) {
            Ok(tls) if tls.bound_name().is_some_and(|bound| **bound == *name) => {
                Ok(Pem::pair(self.files_of(name, self.dirs), &node.cert_pem, &node.key_pem))
            }
            Ok(_) | Err(TlsError::NoName) => Err(invalid(&"this is not a valid DNS name")),
            Err(error) => Err(invalid(&error)),
        }
    }
}

impl Pem {
    /// Returns the two files of a certificate. The key is written first, so that a certificate
    /// never exists without its key.
    fn pair([cert_path, key_path]: [PathBuf; 2], cert: &str, key: &str) -> [Self; 2] {
        let pem = |path, text: &str, secret| Self {
            path,
            text: text.to_owned(),
            secret,
            replaces: false,
        };
        [pem(key_path, key, true), pem(cert_path, cert, false)]
    }

    /// Returns a public file that replaces its earlier version.
    fn update(path: PathBuf, text: String) -> Self {
        Self { path, text, secret: false, replaces: true }
    }

    /// Writes the file. An existing file is replaced in one step, so that a running agent reads
    /// either the old or the new one.
    fn write(&self, force: bool) -> io::Result<()> {
        self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
        if !force || self.path.symlink_metadata().is_err() {
            return self.create();
        }
        durable::try_remove_leftovers(&self.path);
        let access = if self.secret { Access::Owner } else { Access::Default };
        durable::replace(&self.path, self.text.as_bytes(), access)
    }

    /// Creates the file with its final permissions. Fails if it exists.
    fn create(&self) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        if self.secret {
            for_owner_only(&mut options);
        }
        options.open(&self.path)?.write_all(self.text.as_bytes())
    }
}

/// Returns the text of a file, or `None` if the file is missing.
fn read(path: &Path) -> Result<Option<String>, String> {
    match text_file::read_settings(path) {
        Ok(bytes) => match text_file::decode(&bytes) {
            Ok(text) => Ok(Some(text.to_owned())),
            Err(error) => Err(format!("{}: {error}", path.display())),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(path, &error)),
    }
}

/// Reads those of the files that exist. Each is checked alone, so that an error names its file.
fn read_checked(
    paths: &[PathBuf],
    check: impl Fn(&[u8]) -> Result<String, TlsError>,
) -> Result<Vec<Vec<u8>>, String> {
    let mut files = Vec::new();
    for path in paths {
        match text_file::read_settings(path) {
            Ok(bytes) => {
                check(&bytes).map_err(|error| format!("{}: {error}", path.display()))?;
                files.push(bytes);
            }
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) => {}
            Err(error) => return Err(at(path, &error)),
        }
    }
    Ok(files)
}

/// Returns whether the CA file in a node's directory contains this CA.
fn trusts(dir: &Path, ca: &ClusterCa) -> bool {
    let joined = |text: &str| text.split_whitespace().collect::<String>();
    matches!(read(&dir.join(DIR_CA)), Ok(Some(text)) if joined(&text).contains(&joined(ca.cert_pem())))
}

fn for_owner_only(options: &mut OpenOptions) {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    #[cfg(not(unix))]
    let _ = options;
}

fn at(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

fn print(line: &str) -> Result<(), String> {
    let mut output = io::stdout().lock();
    writeln!(output, "{line}")
        .and_then(|()| output.flush())
        .map_err(|error| format!("could not write the output: {error}"))
}
