package e2e_test

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

var tier = flag.String("tier", "", "run one tier of tests: quick, ci or long (default: quick and ci, or the tests that -run selects)")

// quickTier lists the tests that `make test` runs. Together they touch every feature. A test that
// is in neither quickTier nor longTier belongs to the ci tier.
var quickTier = []string{
	"TestApply",               // apply, secrets
	"TestBackupVolume",        // backups, restores
	"TestBus",                 // messaging, JetStream
	"TestCloneFromCheckpoint", // checkpoints, clones
	"TestConnect",             // volumes over NBD
	"TestFirewall",            // overlay networks, DNS, firewall, live migration
	"TestNetworkPartition",    // fencing, failover, resync
	"TestMachineLifecycle",    // images, machines, console, resize
	"TestApp",                 // containers, rolling updates, cluster services
	"TestNonVotingServer",     // joining, roles
	"TestSnapshots",           // snapshots, export, import
}

// longTier lists the tests that only `make test-long` runs.
var longTier = []string{
	// Installers and whole operating systems.
	"TestDebian", "TestDebianInstaller", "TestP2VLegacyHost", "TestLegacyGuest", "TestPostgres",
	// These tests start many containers, the first also under Podman.
	"TestPodmanParity", "TestRunOptions",
	// Backups with a Debian guest, many kills, or a large volume.
	"TestBackupDisaster", "TestBackupFaults", "TestRestoreWithoutSpace",
	// Container images.
	"TestRegistry", "TestImageArchive", "TestMachineRunSeedsVolumes",
	// Ceph's daemons need the whole host.
	"TestCephVolumes", "TestStore", "TestCephServerLoss", "TestCephBackup",
	// Shares with Debian guests as clients.
	"TestFullShare", "TestShareSuites",
	// Several rolling updates and restarts of an app.
	"TestUpdateUnderLoad", "TestLiveness", "TestInitJob",
	// Network options, with keepalived, ufw and firewalld.
	"TestPortOptions", "TestOverlayMTU", "TestKeepalived", "TestHostFirewalls",
	// Faults during a live restore.
	"TestLiveRestoreKeepsWrites", "TestLiveRestoreWithDamage",
	// Less common cases of backups, each with its own clusters.
	"TestBackupStaysIncremental", "TestBackupResumesAfterUpdate", "TestRecoverRelatedApps",
	// Shares in Ceph.
	"TestCephShare", "TestCephShareFailover", "TestCephShareSuites", "TestCephShareOnDebian",
	// Several power cycles of a whole cluster.
	"TestClusterShutdown", "TestInterruptedClusterShutdown", "TestHAPauseFaults", "TestStartOrder", "TestPause",
	// These tests run inside an emulated machine that acts as the server.
	"TestDisksOnDebian", "TestShimOnDebian", "TestAppSharesOnDebian", "TestCgroupV2Only", "TestPassthrough",
	// These tests emulate Xen hosts or other architectures.
	"TestXenConformance", "TestXenCluster", "TestXenPreCopy", "TestXenMachines", "TestXenGuests", "TestArchitectures", "TestARM64Server",
	// These tests cover variants of guest hardware, addressing and disk formats. They boot many
	// emulated guests, which takes too long for CI.
	"TestHardwareChanges", "TestIPv6Only", "TestMachineTransfer", "TestUEFI",
	// These tests run Ceph on several servers.
	"TestStoreFailover", "TestStoreMembership",
	// This test requires failover within the lease TTL, which a busy machine cannot guarantee.
	"TestRedundantNetworks",
	// These slow tests would take CI past its time limit.
	"TestBalance", "TestCheckpointFaults", "TestMixedVersionCluster", "TestMultipleDisks", "TestNetwork",
	"TestBadDisks", "TestBridgeOnHostNIC", "TestCheckpoints", "TestExamples", "TestMigrationFaults", "TestSingleServerShutdown",
	// These tests wait for several sampling or notification intervals.
	"TestUsageHistory", "TestNotifications",
	// This test starts its own cluster with a confined server.
	"TestProjects",
	// These tests take the console through several failovers and certificate renewals.
	"TestConsoleIP", "TestConsoleIPFamilies", "TestConsoleCertificate",
	// These tests drive a browser for several minutes.
	"TestWebScenario", "TestWebScale", "TestWebCompose", "TestWebBackups",
	// This test needs SeaweedFS.
	"TestBackupRemoteTargets",
	// Outages that last for minutes in total.
	"TestOutages", "TestShareFailover",
}

// clusters holds the idle clusters that tests share.
var clusters harness.Pool

func TestMain(m *testing.M) {
	flag.Parse()
	if err := selectTier(*tier); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	status := m.Run()
	if err := clusters.Close(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = 1
	}
	os.Exit(status)
}

// selectTier sets go test's -run or -skip flag, so that the tests of other
// tiers are left out instead of being reported as skipped.
func selectTier(name string) error {
	exactly := func(tests ...[]string) string { return "^(" + strings.Join(slices.Concat(tests...), "|") + ")$" }
	if selected := flag.Lookup("test.run").Value.String() + flag.Lookup("test.skip").Value.String(); selected != "" {
		if name != "" {
			return fmt.Errorf("-tier cannot be combined with -run or -skip")
		}
		return nil
	}
	switch name {
	case "quick":
		return flag.Set("test.run", exactly(quickTier))
	case "ci":
		return flag.Set("test.skip", exactly(quickTier, longTier))
	case "long":
		return flag.Set("test.run", exactly(longTier))
	case "":
		return flag.Set("test.skip", exactly(longTier))
	}
	return fmt.Errorf("invalid tier %q (want quick, ci or long)", name)
}

// TestTiers checks that the tier lists name existing tests, once each. A
// renamed test would otherwise change its tier unnoticed.
func TestTiers(t *testing.T) {
	out, err := exec.Command(os.Args[0], "-test.list", "^Test").Output()
	must(t, err)
	unassigned := strings.Fields(string(out))
	for _, name := range slices.Concat(quickTier, longTier) {
		i := slices.Index(unassigned, name)
		if i < 0 {
			t.Errorf("%s does not exist or is listed twice", name)
			continue
		}
		unassigned = slices.Delete(unassigned, i, i+1)
	}
}
