//! The operator's steps.

use std::sync::Arc;
use std::time::Duration;

use memberlist::AnyTransport;
use memberlist::quic::TlsConfig;
use tokio::time::sleep;

use crate::Failure;
use crate::application::{Applications, HANDLER_TIME, HOSTS, SPREAD_TIME};
use crate::certificates::Certificates;
use crate::incidents::Incidents;
use crate::setup::{self, SEEDS, Setup};

const PAUSE: Duration = Duration::from_secs(10);
const DOWNTIME: Duration = Duration::from_secs(1);
/// The time between the changes of two hosts' files.
const ROLLOUT_DELAY: Duration = Duration::from_millis(300);
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// The manual's wait before the old CA is removed, without the time of the longest call.
const CA_WAIT: Duration = Duration::from_secs(70);

struct Operator {
    setup: Setup,
    certificates: Certificates,
    applications: Arc<Applications>,
    incidents: Incidents,
}

/// Runs the day, and returns the number of successful calls.
pub(crate) async fn run_day(setup: Setup, incidents: &Incidents) -> Result<usize, Failure> {
    let applications = Applications::new(incidents.clone());
    let mut operator = Operator {
        setup,
        certificates: Certificates::new()?,
        applications: Arc::clone(&applications),
        incidents: incidents.clone(),
    };
    for host in 0..HOSTS {
        operator.start(host, &format!("n{host}")).await?;
    }
    let work = tokio::spawn(Arc::clone(&applications).work());
    sleep(PAUSE).await;

    operator.restart_all("").await?;
    if setup.has_certificates() {
        operator.roll_out("renewal of the certificates", Certificates::renew).await?;
        sleep(PAUSE).await;
        operator.replace_ca().await?;
    } else {
        // Without restarts, streams become idle and close.
        sleep(2 * CA_WAIT).await;
    }
    operator.restart_all("-new").await?;

    work.abort();
    sleep(SPREAD_TIME + PAUSE).await;
    for host in 0..HOSTS {
        applications.check_handshakes(&applications.at(host));
    }
    Ok(applications.successful_calls())
}

impl Operator {
    async fn start(&self, host: usize, name: &str) -> Result<(), Failure> {
        let directory = self.certificates.create(name)?;
        let transport = AnyTransport::bind(&self.setup.transport(host, directory))?;
        self.applications.start(host, setup::config(name, host), transport).await
    }

    /// Restarts one node after the other, and rotates the key meanwhile. Names get the suffix,
    /// except those of seeds.
    async fn restart_all(&self, suffix: &str) -> Result<(), Failure> {
        tokio::try_join!(self.restart(0, ""), self.rotate_at(HOSTS - 1))?;
        for host in 1..HOSTS {
            self.restart(host, if host < SEEDS { "" } else { suffix }).await?;
        }
        Ok(())
    }

    async fn restart(&self, host: usize, suffix: &str) -> Result<(), Failure> {
        self.incidents.print(&format!("restart of host {host}"));
        self.applications.stop(host).await;
        sleep(DOWNTIME).await;

        self.start(host, &format!("n{host}{suffix}")).await?;
        sleep(PAUSE).await;
        Ok(())
    }

    async fn rotate_at(&self, host: usize) -> Result<(), Failure> {
        self.incidents.print("rotation of the key");
        let process = self.applications.at(host);
        let keys = process.node.keys().ok_or("the node has no keys")?;
        if let Err(error) = keys.with_grace(GRACE_PERIOD).rotate().await {
            self.incidents.report(&format!("the rotation has failed: {error}"));
        }
        Ok(())
    }

    /// Takes the manual's steps. No restart or rotation runs meanwhile, since these replace streams
    /// early.
    async fn replace_ca(&mut self) -> Result<(), Failure> {
        let new = TlsConfig::cluster_ca()?;
        self.certificates.trusted += new.cert_pem();
        self.roll_out("trust in both CAs", Certificates::write_ca_file).await?;
        sleep(PAUSE).await;

        self.certificates.issuer = new;
        self.roll_out("certificates of the new CA", Certificates::renew).await?;
        sleep(CA_WAIT + HANDLER_TIME).await;

        self.certificates.trusted = self.certificates.issuer.cert_pem().to_owned();
        self.roll_out("removal of the old CA", Certificates::write_ca_file).await?;
        sleep(2 * PAUSE).await;
        Ok(())
    }

    async fn roll_out(
        &self,
        step: &str,
        write: fn(&Certificates, &str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.incidents.print(step);
        for host in 0..HOSTS {
            sleep(ROLLOUT_DELAY).await;
            write(&self.certificates, self.applications.at(host).node.name())?;
        }
        Ok(())
    }
}
