//! Certificates for development: a CA, and a certificate for each node.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use memberlist::NodeId;
use memberlist::quic::{ClusterCa, TlsConfig, TlsError};

use crate::text_file;

/// Makes certificates for development: a CA, unless the directory has one, and a certificate for each node. They are
/// valid for 90 days. Anybody who has ca.key can admit nodes. It is needed to make more certificates, not to run
/// nodes.
#[derive(Parser, Debug)]
#[command(bin_name = "memberlist-agent certs")]
pub(crate) struct Certs {
    /// The directory for ca.pem and ca.key, and for NAME.pem and NAME.key of each node. Created if missing
    #[arg(long, value_name = "DIR")]
    out: PathBuf,

    /// The names of the nodes. Each certificate states its node's name
    #[arg(long = "name", value_name = "NAME", num_args = 1.., required = true)]
    names: Vec<String>,

    /// Replace existing files of the nodes. The CA stays the same
    #[arg(long)]
    force: bool,
}

/// The name of the CA's files, without extension.
const CA: &str = "ca";

/// A file to write.
struct Pem {
    path: PathBuf,
    text: String,
    /// Whether only the owner of the file may read it.
    secret: bool,
}

impl Certs {
    /// Checks that each name is valid as the name of a node, of a file and in a certificate.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut seen = HashSet::new();
        for name in &self.names {
            let invalid = |why: &str| Err(format!("--name {name:?}: {why}"));
            NodeId::new(name).map_err(|error| format!("--name: {error}"))?;
            let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            if !name.chars().all(allowed) || name.starts_with('.') {
                return invalid(
                    "a name in a certificate has only letters, digits, \"-\", \"_\" and \".\"",
                );
            }
            if name.parse::<IpAddr>().is_ok() {
                return invalid("a name in a certificate cannot be an IP address");
            }
            // Some file systems ignore upper and lower case.
            let file = name.to_ascii_lowercase();
            if file == CA {
                return invalid("this name is reserved for the files of the CA");
            }
            if !seen.insert(file) {
                return invalid("this name is given twice, or two names differ only in upper case");
            }
        }
        Ok(())
    }

    /// Creates all certificates, then writes their files and prints the paths. After an error in a certificate, nothing
    /// is written.
    pub(crate) fn make(&self) -> Result<ExitCode, String> {
        fs::create_dir_all(&self.out).map_err(|error| at(&self.out, &error))?;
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
                let pems = self.pems(CA, ca.cert_pem(), ca.key_pem());
                (ca, pems.into())
            }
        };
        for name in &self.names {
            pems.extend(self.issue(&ca, name)?);
        }
        for pem in &pems {
            pem.write(self.force).map_err(|error| at(&pem.path, &error))?;
            print(&format!("wrote  {}", pem.path.display()))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        // Not `with_extension`: names may have dots.
        self.out.join(format!("{name}.{extension}"))
    }

    /// Returns the two files of a certificate. The key is written first, so that a certificate never exists without its
    /// key.
    fn pems(&self, name: &str, cert: &str, key: &str) -> [Pem; 2] {
        let pem = |extension, text: &str, secret| {
            let path = self.file(name, extension);
            Pem { path, text: text.to_owned(), secret }
        };
        [pem("key", key, true), pem("pem", cert, false)]
    }

    fn refuse_to_overwrite(&self) -> Result<(), String> {
        let files = self.names.iter().flat_map(|name| ["pem", "key"].map(|e| self.file(name, e)));
        match files.into_iter().find(|file| file.symlink_metadata().is_ok()) {
            Some(file) => {
                Err(format!("{} exists already; use --force to replace it", file.display()))
            }
            None => Ok(()),
        }
    }

    /// Reads the CA of the directory, if it has one.
    fn existing_ca(&self) -> Result<Option<ClusterCa>, String> {
        let [cert, key] = ["pem", "key"].map(|extension| self.file(CA, extension));
        let read = |path: &Path| match fs::read(path) {
            Ok(bytes) => match text_file::decode(&bytes) {
                Ok(text) => Ok(Some(text.to_owned())),
                Err(error) => Err(format!("{}: {error}", path.display())),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(at(path, &error)),
        };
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
                Ok(self.pems(name, &node.cert_pem, &node.key_pem))
            }
            Ok(_) | Err(TlsError::NoName) => Err(invalid(&"this is not a valid DNS name")),
            Err(error) => Err(invalid(&error)),
        }
    }
}

impl Pem {
    /// Writes the file. An existing file is replaced in one step, so that a running agent reads either the old or the
    /// new one.
    fn write(&self, force: bool) -> io::Result<()> {
        if !force || self.path.symlink_metadata().is_err() {
            let mut file = self.create(&self.path)?;
            return file.write_all(self.text.as_bytes());
        }
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(".new");
        let temporary = PathBuf::from(temporary);
        // An interrupted attempt may have left the file.
        let _ = fs::remove_file(&temporary);
        let mut file = self.create(&temporary)?;
        file.write_all(self.text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)
    }

    /// Creates a new file with its final permissions.
    fn create(&self, path: &Path) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        if self.secret {
            for_owner_only(&mut options);
        }
        options.open(path)
    }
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
