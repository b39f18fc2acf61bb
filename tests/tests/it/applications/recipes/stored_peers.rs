use std::{collections::BTreeSet, fs, io, net::SocketAddr, path::Path};

use memberlist::{Member, Memberlist, Transport};

/// Writes the addresses of up to ten other members to a file, one on each line.
pub fn store_peers<T: Transport>(node: &Memberlist<T>, path: &Path) -> io::Result<()> {
    let mut peers: BTreeSet<_> = node.alive_members().iter().map(Member::addr).collect();
    peers.remove(&node.addr());
    // A node that is alone needs its former peers at the next start.
    if peers.is_empty() {
        return Ok(());
    }
    let lines: String = peers.iter().take(10).map(|peer| format!("{peer}\n")).collect();
    let temporary = path.with_extension("new");
    fs::write(&temporary, lines)?;
    fs::rename(temporary, path)
}

/// Returns the valid addresses in the file, or none if the file cannot be read.
pub fn load_peers(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    lines.filter(|line| line.parse::<SocketAddr>().is_ok()).map(String::from).collect()
}
