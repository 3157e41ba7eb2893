//! `backup`: takes a backup now.

use anyhow::bail;
use clap::Args;
use kube::ResourceExt;
use kube::api::PostParams;
use metastore_operator_api::{
    BackupSpec, JobPhase, LocalReference, MetaStoreBackup, MetaStoreBackupStore, conditions,
};

use crate::plugin::{POLL_INTERVAL, Plugin};

#[derive(Args)]
pub(crate) struct Options {
    /// The cluster.
    cluster: String,
    /// The MetaStoreBackupStore to keep the backup in.
    #[arg(long)]
    store: String,
    /// Wait until the backup is verified.
    #[arg(long)]
    wait: bool,
}

pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<()> {
    let cluster = &options.cluster;
    let store = &options.store;
    plugin.cluster(cluster).await?;
    plugin.get::<MetaStoreBackupStore>(store).await?;

    let spec = BackupSpec {
        cluster_ref: LocalReference {
            name: cluster.to_owned(),
        },
        store_ref: LocalReference {
            name: store.to_owned(),
        },
        verify: true,
    };
    let mut object = MetaStoreBackup::new("", spec);
    object.metadata.name = None;
    object.metadata.generate_name = Some(format!("{cluster}-"));
    let api = plugin.api::<MetaStoreBackup>();
    let name = api
        .create(&PostParams::default(), &object)
        .await?
        .name_any();
    println!("metastorebackup/{name} created");
    if !options.wait {
        return Ok(());
    }

    loop {
        let status = api.get(&name).await?.status.unwrap_or_default();
        let message = |kind: &str| {
            let condition = status
                .conditions
                .iter()
                .find(|condition| condition.type_ == kind);
            condition.map_or("", |condition| &condition.message)
        };
        match status.phase {
            JobPhase::Pending | JobPhase::Running | JobPhase::Verifying => {}
            JobPhase::Succeeded if status.has_condition(conditions::VERIFIED, "True") => {
                println!(
                    "Succeeded: {}, and {}",
                    message(conditions::COMPLETE),
                    message(conditions::VERIFIED)
                );
                return Ok(());
            }
            JobPhase::Succeeded => bail!(
                "the backup is stored, but not verified: {}",
                message(conditions::VERIFIED)
            ),
            JobPhase::Failed | JobPhase::Rejected => {
                bail!("{:?}: {}", status.phase, message(conditions::READY))
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
