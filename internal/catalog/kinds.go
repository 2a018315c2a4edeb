package catalog

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file declares each record kind once. A kind's descriptor determines how its records are
// stored and indexed, which servers receive them, and which fields are private. A new kind needs a
// constant, a descriptor, an entry in the "kinds" variable, and a field in State. CONTRIBUTING.md
// lists the other steps.

// These are the kinds of records in a State.
const (
	KindCluster       = "cluster"
	KindServer        = "server"
	KindImage         = "image"
	KindVolume        = "volume"
	KindMachine       = "machine"
	KindCheckpoint    = "checkpoint"
	KindNetwork       = "network"
	KindFloatingIP    = "floating-ip"
	KindRoute         = "route"
	KindDomain        = "domain"
	KindFirewallRule  = "firewall-rule"
	KindApp           = "app"
	KindSecret        = "secret"
	KindStore         = "store"
	KindProject       = "project"
	KindUser          = "user"
	KindGroup         = "group"
	KindCredential    = "credential"
	KindTask          = "task"
	KindNotifier      = "notifier"
	KindDevicePool    = "device-pool"
	KindExternalShare = "external-share"
	KindBackupTarget  = "backup-target"
	KindBackupPolicy  = "backup-policy"
	KindBackupJob     = "backup-job"
	KindClient        = "client"
	KindLease         = "lease"
	KindVolumeStatus  = "volume-status"
	KindUsage         = "usage"
	// KindFull identifies the State.Full flag, which is not a record.
	KindFull = "full"
)

// These kinds of resources have no records of their own.
const (
	KindShare    = "share"
	KindRegistry = "registry"
)

// StoredAs returns the kind of the records that hold a kind of resource.
func StoredAs(kind string) string {
	switch kind {
	case KindShare:
		return KindApp
	case KindRegistry:
		return KindSecret
	}
	return kind
}

var (
	servers = named[*argonv1.Server](KindServer).
		in(func(st *State) *Records[*argonv1.Server] { return &st.Servers }, serverLinks).
		global(always, nil).
		asLeaf().
		withPlaceholder(serverPlaceholder)
	images = named[*catalogv1.Image](KindImage).
		in(func(st *State) *Records[*catalogv1.Image] { return &st.Images }, imageLinks).
		private(privacy[*catalogv1.Image]{hidden: hidesImage, redact: redactImage, disable: disableImage})
	volumes = named[*catalogv1.Volume](KindVolume).
		in(func(st *State) *Records[*catalogv1.Volume] { return &st.Volumes }, volumeLinks)
	machines = named[*catalogv1.Machine](KindMachine).
			withParts(machineParts).
			claiming(machineClaims()).
			withCloudInit(func(m *catalogv1.Machine) *argonv1.CloudInit { return m.GetSpec().GetCloudInit() }).
			in(func(st *State) *Records[*catalogv1.Machine] { return &st.Machines }, machineLinks).
			global(publishesPorts, linkedIDs(func(st *State) *Records[*catalogv1.Machine] { return &st.Machines }, published)).
			private(privacy[*catalogv1.Machine]{hidden: hidesMachine, redact: redactMachine, disable: disableMachine}).
			withPlaceholder(machinePlaceholder)
	checkpoints = named[*catalogv1.Checkpoint](KindCheckpoint).
			withCloudInit(func(r *catalogv1.Checkpoint) *argonv1.CloudInit { return r.GetMachine().GetSpec().GetCloudInit() }).
			in(func(st *State) *Records[*catalogv1.Checkpoint] { return &st.Checkpoints }, checkpointLinks).
			private(privacy[*catalogv1.Checkpoint]{hidden: hidesCheckpoint, redact: redactCheckpoint})
	networks = named[*catalogv1.Network](KindNetwork).
			claiming(networkClaims()).
			in(func(st *State) *Records[*catalogv1.Network] { return &st.Networks }, networkLinks).
			global(needsBridge, linkedIDs(func(st *State) *Records[*catalogv1.Network] { return &st.Networks }, ofNIC))
	floatingIPs = named[*catalogv1.FloatingIP](KindFloatingIP).
			claiming(floatingIPClaims()).
			in(func(st *State) *Records[*catalogv1.FloatingIP] { return &st.FloatingIPs }, floatingIPLinks)
	firewall = named[*catalogv1.FirewallRule](KindFirewallRule).
			in(func(st *State) *Records[*catalogv1.FirewallRule] { return &st.Firewall }, firewallLinks)
	routes = named[*catalogv1.Route](KindRoute).
		in(func(st *State) *Records[*catalogv1.Route] { return &st.Routes }, routeLinks)
	domains = named[*catalogv1.Domain](KindDomain).
		in(func(st *State) *Records[*catalogv1.Domain] { return &st.Domains }, domainLinks)
	apps = named[*catalogv1.App](KindApp).
		claiming(appClaims()).
		in(func(st *State) *Records[*catalogv1.App] { return &st.Apps }, appLinks).
		private(privacy[*catalogv1.App]{hidden: hidesApp, redact: redactApp, disable: disableApp})
	secrets = named[*catalogv1.Secret](KindSecret).
		in(func(st *State) *Records[*catalogv1.Secret] { return &st.Secrets }, secretLinks).
		private(privacy[*catalogv1.Secret]{redact: redactSecret})
	stores = named[*catalogv1.Store](KindStore).
		in(func(st *State) *Records[*catalogv1.Store] { return &st.Stores }, storeLinks).
		global(always, linkedIDs(func(st *State) *Records[*catalogv1.Store] { return &st.Stores }, anyStore)).
		asLeaf()

	projects = named[*catalogv1.Project](KindProject).
			in(func(st *State) *Records[*catalogv1.Project] { return &st.Projects }, nameLinks).
			asLeaf().
			claiming(projectClaims())
	// Every server authenticates its own callers, and so receives all users, groups and credentials.
	users = named[*catalogv1.User](KindUser).
		in(func(st *State) *Records[*catalogv1.User] { return &st.Users }, nameLinks).
		asLeaf().
		global(always, allIDs(func(st *State) *Records[*catalogv1.User] { return &st.Users })).
		private(privacy[*catalogv1.User]{hidden: always[*catalogv1.User], redact: redactUser})
	groups = named[*catalogv1.Group](KindGroup).
		in(func(st *State) *Records[*catalogv1.Group] { return &st.Groups }, nameLinks).
		asLeaf().
		global(always, allIDs(func(st *State) *Records[*catalogv1.Group] { return &st.Groups }))
	credentials = named[*argonv1.Credential](KindCredential).
			in(func(st *State) *Records[*argonv1.Credential] { return &st.Credentials }, nameLinks).
			asLeaf().
			global(always, allIDs(func(st *State) *Records[*argonv1.Credential] { return &st.Credentials }))
	tasks = named[*argonv1.Task](KindTask).
		in(func(st *State) *Records[*argonv1.Task] { return &st.Tasks }, nameLinks).
		asLeaf()
	notifiers = named[*catalogv1.Notifier](KindNotifier).
			in(func(st *State) *Records[*catalogv1.Notifier] { return &st.Notifiers }, nameLinks).
			asLeaf().
			private(privacy[*catalogv1.Notifier]{redact: redactNotifier})
	devicePools = named[*catalogv1.DevicePool](KindDevicePool).
			in(func(st *State) *Records[*catalogv1.DevicePool] { return &st.DevicePools }, nameLinks).
			asLeaf()
	externalShares = named[*catalogv1.ExternalShare](KindExternalShare).
			in(func(st *State) *Records[*catalogv1.ExternalShare] { return &st.ExternalShares }, nameLinks).
			asLeaf()
	backupTargets = named[*catalogv1.BackupTarget](KindBackupTarget).
			in(func(st *State) *Records[*catalogv1.BackupTarget] { return &st.BackupTargets }, nameLinks).
			asLeaf().
			private(privacy[*catalogv1.BackupTarget]{redact: redactBackupTarget})

	backupPolicies = named[*catalogv1.BackupPolicy](KindBackupPolicy).
			in(func(st *State) *Records[*catalogv1.BackupPolicy] { return &st.BackupPolicies }, nameLinks).
			asLeaf()

	backupJobs = named[*argonv1.BackupJob](KindBackupJob).
			in(func(st *State) *Records[*argonv1.BackupJob] { return &st.BackupJobs }, backupJobLinks)

	// clients holds client certificates. Two certificates of the same client share a name.
	clients = descriptor[*argonv1.ClientCertificate]{
		kind:          KindClient,
		transactional: true,
		prefix:        statePrefix + KindClient + "/",
		newRecord:     func() *argonv1.ClientCertificate { return &argonv1.ClientCertificate{} },
		id:            (*argonv1.ClientCertificate).GetSerial,
		prepare:       func(*argonv1.ClientCertificate) {},
		revision:      (*argonv1.ClientCertificate).GetRevision,
		created:       func(*argonv1.ClientCertificate) int64 { return 0 },
		setRevisions:  func(r *argonv1.ClientCertificate, changed, _ int64) { r.Revision = changed },
	}.in(func(st *State) *Records[*argonv1.ClientCertificate] { return &st.Clients }, nil).
		global(always, allIDs(func(st *State) *Records[*argonv1.ClientCertificate] { return &st.Clients }))
	// tokens describes join token records. A token has no name, and its issuer chooses its ID.
	// Tokens are not part of a State.
	tokens = descriptor[*argonv1.Token]{
		kind:          "token",
		prefix:        tokensPrefix,
		transactional: true,
		newRecord:     func() *argonv1.Token { return &argonv1.Token{} },
		id:            (*argonv1.Token).GetId,
		prepare:       func(*argonv1.Token) {},
		revision:      (*argonv1.Token).GetRevision,
		created:       func(*argonv1.Token) int64 { return 0 },
		setRevisions:  func(r *argonv1.Token, changed, _ int64) { r.Revision = changed },
	}

	// leases describes the servers' lease records. They are written only by PutLease and expire
	// automatically.
	leases = descriptor[*argonv1.Lease]{
		kind:         KindLease,
		prefix:       leasePrefix,
		newRecord:    func() *argonv1.Lease { return &argonv1.Lease{} },
		id:           (*argonv1.Lease).GetServerId,
		setRevisions: func(r *argonv1.Lease, changed, _ int64) { r.Revision = changed },
	}.in(func(st *State) *Records[*argonv1.Lease] { return &st.Leases }, nil).
		global(isVoterLease, linkedIDs(func(st *State) *Records[*argonv1.Server] { return &st.Servers }, linkEtcdMember)).
		asLeaf().
		withPlaceholder(leasePlaceholder)
	// volumeStatus describes volume status records. They need no revision to detect conflicting
	// writes, because only a volume's primary writes its status.
	volumeStatus = descriptor[*argonv1.PrimaryStatus]{
		kind:         KindVolumeStatus,
		prefix:       statePrefix + KindVolumeStatus + "/",
		newRecord:    func() *argonv1.PrimaryStatus { return &argonv1.PrimaryStatus{} },
		id:           (*argonv1.PrimaryStatus).GetVolumeId,
		setRevisions: func(*argonv1.PrimaryStatus, int64, int64) {},
	}.in(func(st *State) *Records[*argonv1.PrimaryStatus] { return &st.VolumeStatus }, nil).
		asLeaf()
	// usage describes the servers' usage records. They need no revision to detect conflicting
	// writes, because each server writes only its own record.
	usage = descriptor[*argonv1.Usage]{
		kind:         KindUsage,
		prefix:       statePrefix + KindUsage + "/",
		newRecord:    func() *argonv1.Usage { return &argonv1.Usage{} },
		id:           (*argonv1.Usage).GetServerId,
		setRevisions: func(*argonv1.Usage, int64, int64) {},
	}.in(func(st *State) *Records[*argonv1.Usage] { return &st.Usage }, nil).
		asLeaf()
)

// kinds lists every descriptor.
var kinds = []kind{
	servers, images, volumes, machines, checkpoints, networks, floatingIPs, firewall, apps, secrets, stores,
	projects, users, groups, credentials, tasks, notifiers, devicePools, backupTargets, backupPolicies, backupJobs,
	externalShares, routes, domains, clients, tokens, leases, volumeStatus, usage,
}

// NamedKinds returns the kinds whose records have a Meta. Users address these records by name.
func NamedKinds() (names []string) {
	for _, k := range kinds {
		if k.properties().named {
			names = append(names, k.name())
		}
	}
	return names
}
