use memberlist::security::SecretKey;
use memberlist::{Config, Encryption};

/// Returns the config for the second node. `seeds` have the new transport's port.
pub fn second_config(old: &Config, join_key: SecretKey, seeds: Vec<String>) -> Config {
    let mut config = old.clone();
    config.seeds = seeds;
    config.label = format!("{}-new", old.label);

    // A cloned `Encryption` shares its keyring. If you use a keyring file, pick a second path.
    let mut encryption = Encryption::from_join_key(join_key);
    encryption.rotate_every = old.encryption.as_ref().and_then(|old| old.rotate_every);
    config.encryption = Some(encryption);

    config.metrics.labels.retain(|(name, _)| name != "cluster");
    config.metrics.labels.push(("cluster".into(), config.label.clone()));
    config
}
