//! Configures this node's certificate and how it verifies peers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use memberlist_transport::EcoString;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::quic::{ClientConnection, ServerConnection, Version};
use rustls::server::{NoServerSessionStorage, ResolvesServerCertUsingSni};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::crypto::{hmac_sha256, provider};
use crate::formats::{self, Input};
use crate::own::{Own, put_own_certificate_first, unsupported_form};
use crate::revocation::{ListFile, Revocations};
use crate::roots::Roots;
use crate::verify::{ClusterVerifier, name_of};
use crate::x509::Certificate;
use crate::{TlsError, TlsFiles};

/// The ALPN protocol that both ends must support (RFC 7301). Its version is bumped for each
/// incompatible change.
pub const ALPN: &[u8] = b"memberlist/1";

/// The placeholder server name that we send when it isn't checked. SNI travels in plaintext.
const NO_SERVER_NAME: &str = "memberlist.invalid";

/// This node's certificate and private key, and the CAs that it trusts.
///
/// Connections use mutual TLS 1.3. A peer is accepted if its certificate chains to a trusted CA,
/// and both the chain and the CA are currently valid.
///
/// - **CA**: use one dedicated to this cluster, because anyone with a certificate from it can join.
/// - **Host names** are not checked, since members change their addresses.
///   [`bind_names`](Self::bind_names) checks member names instead.
/// - **Extended key usage**: if the node's certificate has one, it must list both `serverAuth` and
///   `clientAuth`.
/// - **Resumption and 0-RTT** are disabled, so every connection verifies the current certificates
///   and data can't be replayed.
/// - **Cryptography** comes from the process-wide rustls provider if one is installed when the
///   certificates are loaded, and otherwise from the cargo features.
#[derive(Clone)]
pub struct TlsConfig {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    own_name: Option<EcoString>,
    binds_names: bool,
    /// Only `true` for custom rustls configs, since our own verifier ignores the server name.
    checks_server_name: bool,
    /// Derived from the private key, so it survives restarts.
    secret: Option<[u8; 32]>,
    pub(crate) own: Option<Arc<Own>>,
    is_empty: bool,
}

impl TlsConfig {
    /// Loads certificates from PEM or DER files. To watch them for changes, use [`TlsFiles`].
    ///
    /// - `cert`: this node's certificate and its intermediate CAs, in any order.
    /// - `key`: its private key, in PKCS #8, PKCS #1 or SEC 1.
    /// - `ca`: one or more CA certificates. A PEM file may also include their revocation lists.
    ///
    /// A certificate that has expired or comes from another CA still loads; use
    /// [`check`](Self::check) to catch that.
    ///
    /// # Errors
    /// Returns a [`TlsError`] with the offending file's path, including for a kind of certificate
    /// that no peer can accept.
    pub fn from_pem_files(
        cert: impl AsRef<Path>,
        key: impl AsRef<Path>,
        ca: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        TlsFiles::new(cert.as_ref(), key.as_ref(), ca.as_ref()).load()
    }

    /// Reads certificates from memory; see [`from_pem_files`](Self::from_pem_files).
    ///
    /// # Errors
    /// Returns a [`TlsError`] that says which input is wrong.
    pub fn from_pem(cert: &[u8], key: &[u8], ca: &[u8]) -> Result<Self, TlsError> {
        Self::from_inputs(
            ("the certificate", cert),
            ("the key", key),
            ("the CA", ca),
            ListFile::None,
        )?
        .check_form()
    }

    pub(crate) fn from_inputs(
        cert: Input<'_>,
        key: Input<'_>,
        ca: Input<'_>,
        crl: ListFile<'_>,
    ) -> Result<Self, TlsError> {
        let chain = formats::certificates(cert)?;
        let private_key = formats::private_key(key)?;
        let unusable = |source| TlsError::Ca { what: ca.0.to_owned(), source };
        let cas = formats::certificates(ca)?;
        let roots = Roots::from_certificates(&cas).map_err(unusable)?;

        // `from_certificates` has already parsed every CA, so none is filtered out and their
        // indices match `roots`.
        let known: Vec<_> =
            cas.iter().chain(&chain).filter_map(|it| Certificate::parse(it)).collect();
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms.all;
        let revocations = Revocations::load(ca, crl, &known[..cas.len()], &known, algorithms)?;

        let roots = roots.with_revoked(revocations.find_revoked(&known));
        let verifier = ClusterVerifier::new(roots, revocations, &provider)?;
        Self::from_parts([cert.0, key.0, ca.0], chain, private_key, verifier)
    }

    /// Fails only if peers could never accept this certificate, whatever their CAs or the date.
    pub(crate) fn check_form(self) -> Result<Self, TlsError> {
        match self.check() {
            Err(error @ TlsError::Unsupported { .. }) => Err(error),
            _ => Ok(self),
        }
    }

    /// Creates a config from a DER certificate chain (leaf first), its private key, and the CAs.
    ///
    /// A [`RootCertStore`] doesn't keep validity dates, so expired CAs stay trusted. Remove them,
    /// or use [`from_pem`](Self::from_pem).
    ///
    /// # Errors
    /// Returns [`TlsError`] if the key doesn't match the certificate, or either is malformed.
    pub fn from_der(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        roots: RootCertStore,
    ) -> Result<Self, TlsError> {
        let names = ["the certificate", "the key", "the CA"];
        let provider = provider();
        let revocations = Revocations::new(provider.signature_verification_algorithms.all);
        let verifier = ClusterVerifier::new(Roots::without_dates(roots), revocations, &provider)?;
        Self::from_parts(names, chain, formats::modernize(key), verifier)?.check_form()
    }

    fn from_parts(
        [cert_name, key_name, ca_name]: [&str; 3],
        mut chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        verifier: ClusterVerifier,
    ) -> Result<Self, TlsError> {
        let what = || format!("{cert_name} and {key_name}");
        let unusable = |source| match unsupported_form(&source) {
            Some(why) => TlsError::Unsupported { what: cert_name.to_owned(), why },
            None => TlsError::Certificate { what: what(), source },
        };

        let provider = Arc::clone(&verifier.provider);
        put_own_certificate_first(&mut chain, &key, [cert_name, key_name], &provider)?;
        let own_name = chain.first().and_then(name_of);
        let secret = hmac_sha256(b"memberlist stateless reset", key.secret_der());

        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(Arc::new(verifier.clone()))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unusable)?;
        // rustls's own verifier would insist on a matching host name, so use ours.
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier.clone()))
            .with_client_auth_cert(chain.clone(), key)
            .map_err(unusable)?;

        let tls = Self::from_rustls(server, client)?;
        let own = Some(Arc::new(Own::new(cert_name, chain, ca_name, verifier)));
        Ok(Self { own_name, checks_server_name: false, secret: Some(secret), own, ..tls })
    }

    /// Uses custom rustls configs, for example for hardware-backed keys or one-way TLS.
    ///
    /// This function sets the ALPN protocol, and disables resumption and 0-RTT.
    ///
    /// The client's verifier receives the member's name, or the IP address when joining a seed
    /// whose name is unknown. The server's verifier checks peers that dial this node.
    ///
    /// # Errors
    /// - [`TlsError::OldTls`] if the configurations lack TLS 1.3.
    /// - [`TlsError::NotForQuic`] if they lack its cipher suite with AES-128-GCM.
    pub fn from_rustls(
        mut server: ServerConfig,
        mut client: ClientConfig,
    ) -> Result<Self, TlsError> {
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.max_early_data_size = 0;

        client.alpn_protocols = vec![ALPN.to_vec()];
        client.resumption = Resumption::disabled();
        client.enable_early_data = false;

        let tls = Self {
            server: Arc::new(server),
            client: Arc::new(client),
            own_name: None,
            binds_names: false,
            checks_server_name: true,
            secret: None,
            own: None,
            is_empty: false,
        };

        // Catch unusable configs now rather than on the first connection.
        #[cfg(feature = "quic")]
        tls.check_quic()?;
        tls.check_handshake()?;
        Ok(tls)
    }

    /// Creates a config with neither a certificate nor a CA, which fails every handshake.
    ///
    /// It tells the QUIC transport to authenticate with the cluster keys instead.
    #[doc(hidden)]
    pub fn empty() -> Result<Self, TlsError> {
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(TlsError::OldTls)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(TlsError::OldTls)?
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        Ok(Self { is_empty: true, checks_server_name: false, ..Self::from_rustls(server, client)? })
    }

    /// Returns whether this config came from [`empty`](Self::empty).
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Checks that rustls can start a handshake in each direction, because quinn would panic
    /// otherwise.
    fn check_handshake(&self) -> Result<(), TlsError> {
        let unspecified = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let server = Arc::clone(&self.server);
        let client = Arc::clone(&self.client);
        ServerConnection::new(server, Version::V1, Vec::new()).map_err(TlsError::OldTls)?;
        ClientConnection::new(client, Version::V1, unspecified, Vec::new())
            .map_err(TlsError::OldTls)?;
        Ok(())
    }

    /// Sets whether each certificate is tied to a single member name. Off by default.
    ///
    /// The member's name must match the first DNS name among the certificate's subject alternative
    /// names. The comparison is case-sensitive.
    ///
    /// If a peer uses any other name for itself, the node rejects:
    /// - connections that were dialled by name;
    /// - pings, acks and requests;
    /// - gossip and requests that place another member at the peer's own address.
    ///
    /// This prevents impersonation, but a member can still spread false updates about *other*
    /// members, because gossip depends on trusting those.
    ///
    /// Only valid DNS names can be bound: letters, digits, `-`, `_` and dots.
    ///
    /// # Errors
    /// Returns [`TlsError::NoName`] if this node's certificate has no such name. This cannot be
    /// checked for configurations from [`from_rustls`](Self::from_rustls).
    pub fn bind_names(mut self, on: bool) -> Result<Self, TlsError> {
        // Skip the check for custom rustls configs (`checks_server_name`), whose own name we can't
        // know.
        if on && self.own_name.is_none() && !self.checks_server_name {
            return Err(TlsError::NoName);
        }
        self.binds_names = on;
        Ok(self)
    }

    /// Returns the name in this node's certificate, if it is known and names are bound.
    pub fn bound_name(&self) -> Option<&EcoString> {
        if self.binds_names { self.own_name.as_ref() } else { None }
    }

    /// Returns whether names are bound to certificates.
    pub fn binds_names(&self) -> bool {
        self.binds_names
    }

    /// Checks that this node's certificate and at least one CA have not expired, as far as their
    /// dates are known.
    ///
    /// # Errors
    /// Returns [`TlsError::Expired`].
    pub fn check_expiry(&self) -> Result<(), TlsError> {
        match self.check() {
            Err(error @ TlsError::Expired { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    /// Checks that peers with the same CAs and revocation lists would accept this node's
    /// certificate, as both client and server.
    ///
    /// If the check fails, transports log the error at startup, and refuse a reload. Configs from
    /// [`from_rustls`](Self::from_rustls) always pass.
    ///
    /// # Errors
    /// Returns the reason that peers would currently reject this node.
    pub fn check(&self) -> Result<(), TlsError> {
        self.own.as_deref().map_or(Ok(()), |own| own.check(UnixTime::now()))
    }

    /// Returns whether a peer with this chain would be accepted now. `None` if only a handshake can
    /// decide.
    pub fn accepts(&self, chain: &[CertificateDer<'_>], dialled: bool) -> Option<bool> {
        let own = self.own.as_deref()?;
        Some(own.verifier.verify(chain, dialled, UnixTime::now()).is_ok())
    }

    /// Returns the server name for a handshake with this peer.
    pub fn server_name(&self, name: Option<&str>, ip: IpAddr) -> String {
        match name {
            _ if !self.checks_server_name => NO_SERVER_NAME.to_owned(),
            Some(name) => name.to_owned(),
            None => ip.to_string(),
        }
    }

    /// Returns the rustls config for inbound connections.
    pub fn server(&self) -> &Arc<ServerConfig> {
        &self.server
    }

    /// Returns the rustls config for outbound connections.
    pub fn client(&self) -> &Arc<ClientConfig> {
        &self.client
    }

    /// Derives a secret from this node's private key and address.
    ///
    /// The secret is stable across restarts, and differs between nodes that share a private key.
    pub fn persistent_secret(&self, addr: SocketAddr) -> Option<[u8; 32]> {
        Some(hmac_sha256(&self.secret?, addr.to_string().as_bytes()))
    }

    /// Returns the [`persistent_secret`](Self::persistent_secret) as a `ring` HMAC key.
    #[cfg(feature = "ring")]
    pub fn persistent_key(&self, addr: SocketAddr) -> Option<ring::hmac::Key> {
        Some(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &self.persistent_secret(addr)?))
    }
}

impl std::fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsConfig")
            .field("own_name", &self.own_name)
            .field("binds_names", &self.binds_names)
            .finish_non_exhaustive()
    }
}
