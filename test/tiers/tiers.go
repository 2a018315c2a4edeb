// Package tiers assigns the end-to-end tests to `make test`, CI or `make qualify`. It contains only
// the lists, which test/e2e and test/qualify share.
package tiers

// Quick lists the tests that `make test` runs. Together they touch every feature. A test that
// is in neither Quick nor Long belongs to the ci tier.
var Quick = []string{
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

// Long lists the tests that only `make qualify` runs.
var Long = []string{
	// Installers and whole operating systems.
	"TestDebian", "TestDebianInstaller", "TestP2VLegacyHost", "TestLegacyGuest", "TestPostgres",
	// This test starts many containers, also under Podman.
	"TestPodmanParity",
	// Backups with a Debian guest or a large volume.
	"TestBackupDisaster", "TestRestoreWithoutSpace",
	// Container images.
	"TestRegistry", "TestImageArchive", "TestMachineRunSeedsVolumes",
	// Ceph's daemons need the whole host.
	"TestCephVolumes", "TestStore", "TestCephServerLoss", "TestCephBackup", "TestCephCatalogRestore",
	// Shares with Debian guests as clients.
	"TestFullShare", "TestShareSuites",
	// Several rolling updates and restarts of an app.
	"TestUpdateUnderLoad", "TestLiveness", "TestInitJob",
	// Network options, with keepalived, ufw and firewalld.
	"TestPortOptions", "TestOverlayMTU", "TestKeepalived", "TestHostFirewalls",
	// Faults during a live restore.
	"TestLiveRestoreKeepsWrites", "TestLiveRestoreWithDamage",
	// Less common cases of backups, each with its own clusters.
	"TestBackupStaysIncremental", "TestBackupResumesAfterUpdate",
	// Shares in Ceph.
	"TestCephShare", "TestCephShareFailover", "TestCephShareSuites", "TestCephShareOnDebian",
	// Several power cycles of a whole cluster.
	"TestClusterShutdown", "TestHAPauseFaults", "TestStartOrder", "TestPause",
	// These tests run inside an emulated machine that acts as the server.
	"TestDisksOnDebian", "TestShimOnDebian", "TestAppSharesOnDebian", "TestCgroupV2Only", "TestPassthrough",
	"TestNASOnDebian", "TestNASFailover",
	// These tests emulate Xen hosts or other architectures.
	"TestXen417Conformance", "TestXen420Conformance", "TestXenCluster", "TestXenPreCopy", "TestXenMachines",
	"TestXenGuests", "TestArchitectures", "TestARM64Server",
	// These tests cover variants of guest hardware, addressing and disk formats. They boot many
	// emulated guests, which takes too long for CI.
	"TestHardwareChanges", "TestIPv6Only", "TestMachineTransfer", "TestUEFI",
	// These tests run Ceph on several servers.
	"TestStoreFailover", "TestStoreMembership",
	// This test requires failover within the lease TTL, which a busy machine cannot guarantee.
	"TestRedundantNetworks", "TestRedundantOverlays",
	// These slow tests would take CI past its time limit.
	"TestBalance", "TestCheckpointFaults", "TestMixedVersionCluster", "TestMultipleDisks", "TestNetwork",
	"TestBridgeOnHostNIC", "TestCheckpoints", "TestExamples", "TestSingleServerShutdown", "TestOldDataCarriesOver",
	"TestBackupFaults", "TestBackupFiles", "TestCompose", "TestFloatingIP", "TestMachineRun", "TestParavirtualDevices",
	"TestBadDisks", "TestRotateKey", "TestEncryptedNetwork", "TestMigrationFaults", "TestOtherServersFail", "TestP2VImport",
	// These tests wait for several sampling or notification intervals.
	"TestUsageHistory", "TestNotifications",
	// These tests take the console through several failovers and certificate renewals.
	"TestConsoleIP", "TestConsoleIPFamilies", "TestConsoleCertificate",
	// Routes with Pebble, with Prometheus, and on four servers.
	"TestRouteCertificates", "TestPrometheusApp", "TestRouteFaults",
	// This test runs a real registry.
	"TestRegistryTokens",
	// These tests build and boot Debian in containers.
	"TestSystemContainer", "TestSystemContainerLifecycle", "TestSystemContainerImport", "TestSystemContainerOnDebian",
	// These tests run OpenTofu, as `make test-terraform` does.
	"TestTerraformExamples", "TestTerraformInterruptions", "TestTerraformUpgrade", "TestTerraformStore", "TestTerraformRestore",
	// These tests use third-party clients.
	"TestOpenAPIClient", "TestAnsibleInventory",
	// These tests drive a browser for several minutes.
	"TestWebScenario", "TestWebActions", "TestWebScale", "TestWebCompose", "TestWebBackups", "TestWebRecovery", "TestWebStorage",
	// These tests run guests under KVM, in two emulated Debian 13 servers.
	"TestKVMMigration", "TestKVMRestarts", "TestKVMFaults", "TestKVMHardware", "TestKVMBurnIn", "TestKVMFaultTolerance",
	"TestKVMPackage",
	"TestEncryptionAtRest", "TestEncryptedOSD", "TestEncryptedStore",
	// This test boots a distribution kernel several times.
	"TestBurnIn",
	// This test needs SeaweedFS.
	"TestBackupRemoteTargets",
	// Fault-tolerant machines, with many operations and with Debian.
	"TestFaultToleranceLifecycle", "TestFaultToleranceOnDebian",
	// Outages that last for minutes in total.
	"TestOutages", "TestShareFailover", "TestStopDuringSlowMigration", "TestStallingVoters",
}

// Debian13 lists the tests in Long that `make qualify` repeats on Debian 13, with its NFS-Ganesha, Ceph and QEMU.
var Debian13 = []string{
	"TestFullShare", "TestShareSuites", "TestShareFailover",
	"TestCephVolumes", "TestStore", "TestCephShare", "TestCephShareFailover",
	"TestFaultToleranceLifecycle", "TestFaultToleranceOnDebian",
}
