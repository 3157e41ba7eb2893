// Package robustness runs the traffic and the validators of etcd's robustness suite against three
// members under faults.
//
// etcd's own entry points cannot be used: they need gofail, and read the committed history from
// etcd's write-ahead log.
package robustness

import (
	"context"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"go.etcd.io/etcd/tests/v3/framework"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

const (
	// Traffic runs for this long before and after the fault.
	faultFreePeriod = 2 * time.Second
	// Longer than an election timeout, so that the paused leader is replaced.
	pauseDuration        = 3 * time.Second
	trafficTimeout       = 2 * time.Minute
	linearizationTimeout = 4 * time.Minute
)

func TestMain(m *testing.M) { framework.E2eTestRunner.TestMain(m) }

func TestEtcdPut(t *testing.T) {
	runEachFault(t, traffic.EtcdPut, withCompaction(traffic.KeyValueHigh))
}

func TestEtcdPutDeleteLease(t *testing.T) {
	runEachFault(t, traffic.EtcdPutDeleteLease, withCompaction(traffic.KeyValueMedium))
}

func TestKubernetes(t *testing.T) {
	runEachFault(t, traffic.Kubernetes, withCompaction(traffic.KeyValueHigh))
}

func TestKubernetesCreateDelete(t *testing.T) {
	runEachFault(t, traffic.KubernetesCreateDelete, withCompaction(traffic.KeyValueMedium))
}

// Compaction is disabled, because all watches disconnect at once and must still see every revision
// afterwards.
func TestClusterCrash(t *testing.T) {
	profile := traffic.Profile{KeyValue: &traffic.KeyValueMedium, Watch: &traffic.WatchDefault}
	run(t, traffic.EtcdPutDeleteLease, profile, killAll)
}

func withCompaction(keyValue traffic.KeyValue) traffic.Profile {
	return traffic.Profile{KeyValue: &keyValue, Watch: &traffic.WatchDefault, Compaction: &traffic.CompactionDefault}
}

// A fault injects one failure, and returns when all members are running again.
type fault func(context.Context, *testing.T, *e2e.EtcdProcessCluster)

// runEachFault gives each fault its own history, as etcd does, because checking time grows
// exponentially with the number of indeterminate requests.
func runEachFault(t *testing.T, workload traffic.Traffic, profile traffic.Profile) {
	t.Run("KillLeader", func(t *testing.T) { run(t, workload, profile, killLeader) })
	t.Run("PauseLeader", func(t *testing.T) { run(t, workload, profile, pauseLeader) })
	for _, point := range []failpoint.Failpoint{failpoint.KillFailpoint, failpoint.MemberReplace} {
		t.Run(point.Name(), func(t *testing.T) { run(t, workload, profile, fromFailpoint(point)) })
	}
}

// fromFailpoint adapts an etcd failpoint. It discards any client reports that the failpoint
// returns.
func fromFailpoint(point failpoint.Failpoint) fault {
	return func(ctx context.Context, t *testing.T, cluster *e2e.EtcdProcessCluster) {
		_, err := point.Inject(ctx, t, cluster.Cfg.Logger, cluster, time.Now(), identity.NewIDProvider())
		require.NoError(t, err, point.Name())
	}
}

func killLeader(ctx context.Context, t *testing.T, cluster *e2e.EtcdProcessCluster) {
	leader := cluster.Procs[cluster.WaitLeader(t)]
	require.NoError(t, leader.Kill())
	require.NoError(t, leader.Wait(ctx))
	require.NoError(t, leader.Start(ctx))
}

func pauseLeader(_ context.Context, t *testing.T, cluster *e2e.EtcdProcessCluster) {
	leader := cluster.Procs[cluster.WaitLeader(t)]
	require.NoError(t, leader.Pause())
	time.Sleep(pauseDuration)
	require.NoError(t, leader.Resume())
}

func killAll(ctx context.Context, t *testing.T, cluster *e2e.EtcdProcessCluster) {
	require.NoError(t, cluster.Kill())
	require.NoError(t, cluster.Wait(ctx))
	require.NoError(t, cluster.Start(ctx))
}

func run(t *testing.T, workload traffic.Traffic, profile traffic.Profile, inject fault) {
	// BeforeTest changes to a temporary directory.
	resultDirectory, err := filepath.Abs(".")
	require.NoError(t, err)
	e2e.BeforeTest(t)
	logger := zaptest.NewLogger(t, zaptest.Level(zap.InfoLevel))
	// A short Raft log makes members that were down catch up from a snapshot.
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithClusterSize(3),
		e2e.WithSnapshotCount(100), e2e.WithSnapshotCatchUpEntries(100), e2e.WithWatchProcessNotifyInterval(100*time.Millisecond))
	require.NoError(t, err)
	defer cluster.Close()
	cluster.Cfg.Logger = logger

	reports := record(t, cluster, workload, profile, inject)
	defer saveIfFailed(t, filepath.Join(resultDirectory, filepath.Base(t.Name())+"-history"), reports)
	assert.NoError(t, client.CheckEndOfTestHashKV(t.Context(), cluster))

	history, err := committedHistory(reports)
	require.NoError(t, err)
	config := validate.Config{ExpectRevisionUnique: workload.ExpectUniqueRevision()}
	checked := withAmbiguousDeletes(withKnownOutcomes(reports, history))
	result := validate.ValidateAndReturnVisualize(logger, config, checked, history, linearizationTimeout)
	if !assert.NoError(t, result.Error()) && result.Linearization.Status == validate.Failure {
		// etcd's Visualize skips histories that failed.
		path := filepath.Join(resultDirectory, filepath.Base(t.Name())+".html")
		assert.NoError(t, porcupine.VisualizePath(result.Linearization.Model, result.Linearization.Info, path))
	}
	// Check the statuses too, because result.Error is nil for a validator that did not run.
	assert.Equal(t, validate.Success, result.Watch.Status)
	assert.Equal(t, validate.Success, result.Serializable.Status)
}

// saveIfFailed writes each client's operations and watch responses, in the format of
// report.LoadClientReports.
func saveIfFailed(t testing.TB, directory string, reports []report.ClientReport) {
	testReport, err := report.NewTestReport(zap.NewNop(), directory, nil, nil)
	require.NoError(t, err)
	testReport.SetClientReports(reports)
	assert.NoError(t, testReport.Finalize(t.Failed(), false))
}

type failedTest struct{ testing.TB }

func (failedTest) Failed() bool { return true }

func TestFailureSavesHistory(t *testing.T) {
	directory := t.TempDir()
	saveIfFailed(failedTest{t}, directory, []report.ClientReport{{ClientID: 1, KeyValue: []porcupine.Operation{{}}}})
	require.FileExists(t, filepath.Join(directory, "client-1", "operations.json"))
}

// record runs the traffic while the fault is injected, and returns what all clients saw.
func record(t *testing.T, cluster *e2e.EtcdProcessCluster, workload traffic.Traffic, profile traffic.Profile, inject fault) []report.ClientReport {
	ctx, cancel := context.WithTimeout(t.Context(), trafficTimeout)
	defer cancel()
	start, ids, logger := time.Now(), identity.NewIDProvider(), cluster.Cfg.Logger
	clients, watchers := client.NewSet(ids, start), client.NewSet(ids, start)
	defer clients.Close()
	defer watchers.Close()

	lastRevision, watchErr := make(chan int64, 1), make(chan error, 1)
	go func() {
		watchErr <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: logger, Endpoints: cluster.EndpointsGRPC(), MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	}()
	faultDone := make(chan report.FailpointInjection, 1)
	go func() {
		// If the injection fails, closing the channel stops the traffic.
		defer close(faultDone)
		time.Sleep(faultFreePeriod)
		period := report.FailpointInjection{Start: time.Since(start)}
		inject(ctx, t, cluster)
		period.End = time.Since(start)
		time.Sleep(faultFreePeriod)
		faultDone <- period
	}()

	lastRevision <- report.OperationsMaxRevision(traffic.SimulateTraffic(ctx, t, logger, cluster, profile, workload, faultDone, clients))
	select {
	case err := <-watchErr:
		assert.NoError(t, err)
	case <-ctx.Done():
		t.Error("a member's watch did not reach the last revision")
	}
	return slices.Concat(clients.Reports(), watchers.Reports())
}
