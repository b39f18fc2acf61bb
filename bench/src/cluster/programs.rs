//! Finds or builds the programs of the libraries.

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::{fmt, fs};

use clap::ValueEnum;
use serde::Serialize;

use super::worker::Program;

/// The argument with which a program runs the nodes of its library.
pub const FLEET: &str = "fleet";

/// A library, over one of its transports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Library {
    /// This library over UDP and TCP.
    Net,
    /// This library over QUIC.
    Quic,
    /// This library over TCP with TLS.
    Tcp,
    /// HashiCorp's memberlist, in Go.
    Go,
    /// The crate `memberlist` 0.8.
    Al8n,
    /// The crate `kinship`.
    Kinship,
    /// Pings and answers without a library, as the lower limit for idle nodes.
    Bare,
}

impl Library {
    /// Returns whether this is another library.
    pub fn is_peer(self) -> bool {
        matches!(self, Self::Go | Self::Al8n | Self::Kinship)
    }

    /// Returns the open files of a node after a mass join: its sockets, its connections and some
    /// files of the runtime.
    pub fn files_a_node(self) -> u64 {
        match self {
            Self::Tcp => 24,
            // Each node has two sockets, six ends of idle streams, and one file for the streams of
            // its join.
            Self::Net | Self::Quic => 9,
            _ => 6,
        }
    }
}

impl fmt::Display for Library {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Net => "net",
            Self::Quic => "quic",
            Self::Tcp => "tcp",
            Self::Go => "go",
            Self::Al8n => "al8n",
            Self::Kinship => "kinship",
            Self::Bare => "bare",
        })
    }
}

/// The AES-GCM implementation of the keyring, which cargo features select.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cipher {
    AesGcm,
    AwsLcRs,
}

/// The directories for the programs.
#[derive(Debug)]
pub struct Programs {
    /// The workspace.
    root: PathBuf,
    /// The directory for builds.
    target: PathBuf,
}

impl Programs {
    /// Uses the workspace in which this program was built.
    pub fn of_this_workspace() -> Self {
        let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
        let root = bench.parent().unwrap_or(bench).to_owned();
        let target =
            std::env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
        // The builds run in other directories, so they need an absolute path.
        let target = std::path::absolute(&target).unwrap_or(target);
        Self { target: target.join("bench-peers"), root }
    }

    /// Builds the program of a library.
    ///
    /// # Errors
    /// Fails if the toolchain is missing, or the build fails.
    pub fn build(&self, library: Library) -> Result<Program, String> {
        match library {
            Library::Net | Library::Quic | Library::Tcp | Library::Bare => {
                let path = std::env::current_exe().map_err(|error| error.to_string())?;
                Ok(Program { path, args: vec![FLEET.into(), library.to_string()] })
            }
            Library::Go => self.go(),
            Library::Al8n | Library::Kinship => self.peer(library),
        }
    }

    fn go(&self) -> Result<Program, String> {
        let path = self.target.join("go-peer");
        let mut build = Process::new("go");
        build
            .args(["build", "-o"])
            .arg(&path)
            .arg(".")
            .current_dir(self.root.join("tests/go-peer"));
        run(build)?;
        Ok(Program { path, args: vec!["--fleet".into()] })
    }

    fn peer(&self, library: Library) -> Result<Program, String> {
        let path = self.rust_peer("bench/peers/Cargo.toml", &library.to_string())?;
        Ok(Program { path, args: vec![FLEET.into()] })
    }

    /// Builds the program that compares member state with chitchat.
    ///
    /// # Errors
    /// Fails if the build fails.
    pub fn member_state(&self) -> Result<PathBuf, String> {
        self.rust_peer("bench/peers/state/Cargo.toml", "memberlist-bench-state")
    }

    /// Builds the relay of the WAN.
    ///
    /// # Errors
    /// Fails if the build fails.
    pub fn relay(&self) -> Result<PathBuf, String> {
        self.rust_peer("bench/peers/relay/Cargo.toml", "memberlist-bench-relay")
    }

    /// Builds the program of the `calls` slice. It is optimised only if this program is.
    pub(crate) fn calls(&self, cipher: Cipher) -> Result<PathBuf, String> {
        let (name, features) = match cipher {
            Cipher::AesGcm => ("calls-aes-gcm", ""),
            Cipher::AwsLcRs => ("calls-aws-lc-rs", "aws-lc-rs"),
        };
        let (profile, directory) =
            if env!("OPT_LEVEL") == "3" { ("bench", "release") } else { ("dev", "debug") };

        let mut build = cargo();
        build.args(["build", "--locked", "--profile", profile, "-p", "memberlist-bench-calls"]);
        build.args(["--no-default-features", "--features", features]);
        build.arg("--target-dir").arg(self.target_directory()).current_dir(&self.root);
        run(build)?;

        // The build with the other cipher overwrites this file.
        let built = self.target_directory().join(directory).join("calls");
        let copy = self.target.join(name);
        fs::create_dir_all(&self.target)
            .and_then(|()| fs::copy(&built, &copy))
            .map_err(|error| format!("cannot copy {} to {name}: {error}", built.display()))?;
        Ok(copy)
    }

    fn rust_peer(&self, manifest: &str, name: &str) -> Result<PathBuf, String> {
        let mut build = cargo();
        build.args(["build", "--release", "--locked", "--bin", name]);
        build.arg("--manifest-path").arg(self.root.join(manifest));
        build.arg("--target-dir").arg(&self.target);
        run(build)?;
        Ok(self.target.join("release").join(name))
    }

    /// Returns cargo's target directory.
    pub fn target_directory(&self) -> &Path {
        self.target.parent().unwrap_or(&self.target)
    }
}

/// Returns a command for cargo, without arguments.
pub(crate) fn cargo() -> Process {
    Process::new(std::env::var_os("CARGO").unwrap_or("cargo".into()))
}

/// Runs a build with its output shown.
pub(crate) fn run(mut build: Process) -> Result<(), String> {
    let name = build.get_program().to_string_lossy().into_owned();
    match build.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{name} could not build the program ({status})")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(format!("{name} is not installed"))
        }
        Err(error) => Err(format!("{name}: {error}")),
    }
}
