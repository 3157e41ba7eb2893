//! The commands that only create a MetaStoreTask, and the task handling that others share.

use anyhow::bail;
use clap::{Args, Subcommand};
use kube::ResourceExt;
use kube::api::PostParams;
use metastore_operator_api::{
    CompactTask, DefragTask, JobPhase, LocalReference, MetaStoreTask, MoveLeaderTask,
    RecoverQuorumTask, ReplaceMemberTask, TaskSpec, TaskStatus, VerifyConsistencyTask,
};

use crate::plugin::{POLL_INTERVAL, Plugin};

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Defragment every member, the leader last.
    Defrag(TaskOptions),
    /// Compact the history below a revision.
    Compact {
        #[command(flatten)]
        options: TaskOptions,
        /// The revision. Default: the current one.
        #[arg(default_value_t = 0)]
        revision: i64,
    },
    /// Transfer leadership to another member.
    MoveLeader {
        #[command(flatten)]
        options: TaskOptions,
        /// The new leader. Default: any healthy follower.
        #[arg(default_value = "")]
        to: String,
    },
    /// Replace a member with a new one.
    Replace {
        #[command(flatten)]
        options: TaskOptions,
        /// The member to replace.
        member: String,
    },
    /// Check that all members have the same data.
    Verify(TaskOptions),
    /// Recover from permanent quorum loss using one surviving member. Writes that it has not
    /// received are lost.
    Recover {
        /// The member to recover from. Choose the voter with intact storage and the highest Raft
        /// index. If the operator finds a more up-to-date voter, it rejects the task and names that
        /// voter.
        #[arg(long)]
        survivor: String,
        /// The cluster ID, as shown by `status`, to confirm that you accept the data loss.
        #[arg(long)]
        accept_data_loss: String,
        #[command(flatten)]
        options: TaskOptions,
    },
}

#[derive(Args)]
pub(crate) struct TaskOptions {
    /// The cluster.
    cluster: String,
    /// Wait for completion and print the result.
    #[arg(long)]
    wait: bool,
}

pub(crate) async fn run(plugin: &Plugin, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Defrag(options) => {
            run_task(plugin, "defrag", options, |spec| {
                spec.defrag = Some(DefragTask {})
            })
            .await
        }
        Verb::Compact { options, revision } => {
            let task = CompactTask { revision };
            run_task(plugin, "compact", options, |spec| spec.compact = Some(task)).await
        }
        Verb::MoveLeader { options, to } => {
            let task = MoveLeaderTask { to };
            run_task(plugin, "move-leader", options, |spec| {
                spec.move_leader = Some(task)
            })
            .await
        }
        Verb::Replace { options, member } => {
            let task = ReplaceMemberTask { member };
            run_task(plugin, "replace", options, |spec| {
                spec.replace_member = Some(task)
            })
            .await
        }
        Verb::Verify(options) => {
            let task = VerifyConsistencyTask {};
            run_task(plugin, "verify", options, |spec| {
                spec.verify_consistency = Some(task)
            })
            .await
        }
        Verb::Recover {
            options,
            survivor,
            accept_data_loss,
        } => {
            let task = RecoverQuorumTask {
                accept_data_loss,
                survivor,
            };
            run_task(plugin, "recover", options, |spec| {
                spec.recover_quorum = Some(task)
            })
            .await
        }
    }
}

/// Creates a task and, with `wait`, prints its result.
async fn run_task(
    plugin: &Plugin,
    verb: &str,
    options: TaskOptions,
    set_operation: impl FnOnce(&mut TaskSpec),
) -> anyhow::Result<()> {
    // With a mistyped name or namespace, the task would wait for such a cluster forever.
    plugin.cluster(&options.cluster).await?;

    let mut spec = base_task_spec(&options.cluster);
    set_operation(&mut spec);
    let name = create_task(plugin, verb, spec).await?;
    if !options.wait {
        return Ok(());
    }
    print_result(&wait_for_task(plugin, &name).await?)
}

pub(crate) fn base_task_spec(cluster: &str) -> TaskSpec {
    TaskSpec {
        cluster_ref: LocalReference {
            name: cluster.to_owned(),
        },
        ttl_seconds_after_finished: 86400,
        ..TaskSpec::default()
    }
}

pub(crate) async fn create_task(
    plugin: &Plugin,
    verb: &str,
    spec: TaskSpec,
) -> anyhow::Result<String> {
    let mut object = MetaStoreTask::new("", spec);
    object.metadata.name = None;
    object.metadata.generate_name = Some(format!("{}-{verb}-", object.spec.cluster_ref.name));
    let parameters = PostParams::default();
    let name = plugin
        .api::<MetaStoreTask>()
        .create(&parameters, &object)
        .await?
        .name_any();
    println!("metastoretask/{name} created");
    Ok(name)
}

/// Waits for a task to finish, printing its progress.
pub(crate) async fn wait_for_task(plugin: &Plugin, name: &str) -> anyhow::Result<TaskStatus> {
    let mut last_result = None;
    loop {
        let status = plugin
            .api::<MetaStoreTask>()
            .get(name)
            .await?
            .status
            .unwrap_or_default();
        if status.finished_at.is_some() {
            return Ok(status);
        }
        if status.result != last_result {
            last_result = status.result;
            println!("{}", last_result.as_deref().unwrap_or("started"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn print_result(status: &TaskStatus) -> anyhow::Result<()> {
    let result = status.result.as_deref().unwrap_or_default();
    if status.phase != JobPhase::Succeeded {
        bail!("{:?}: {result}", status.phase);
    }
    println!("Succeeded: {result}");
    Ok(())
}
