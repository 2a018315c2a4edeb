package resource

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootcheck"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/stream"
)

// Local represents this server, whether or not it belongs to a cluster. It is safe for concurrent
// use.
type Local interface {
	// Condition returns the server's membership state and a one-line description of it.
	Condition() (state argonv1.ClusterState, detail string)
	// Env returns the components that this server runs as a cluster member. It returns nil until
	// the server has read the catalog for the first time.
	Env() *Env
	// Init and Join configure this server. They fail if it is already configured.
	Init(ctx context.Context, req *argonv1.InitRequest) (*argonv1.InitResponse, error)
	Join(ctx context.Context, req *argonv1.JoinRequest) (*argonv1.JoinResponse, error)
	// Introduce handles a request in which another server announces its address.
	Introduce(who Caller, req *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error)
	// Meet contacts other servers of the cluster at the given addresses and exchanges endpoints
	// with them.
	Meet(ctx context.Context, addresses []string) ([]*argonv1.ServerEndpoint, error)
	// Readdress starts changing the address at which other servers reach this one.
	Readdress(ctx context.Context, address string) error
	// SetDataAddress starts changing the address at which other servers reach this server's data
	// port. If address is empty, only the main address is used.
	SetDataAddress(ctx context.Context, address string) error
	Version() string
	// LogDir returns the directory of this server's log. See package logfile.
	LogDir() string
}

// Env holds the components that operations use on a cluster member.
type Env struct {
	ServerID string
	Store    *catalog.Store
	// View must be running.
	View      *catalog.View
	Members   Members
	Images    ImageStore
	Disks     Disks
	Volumes   Volumes
	Consoles  Consoles
	Guests    Guests
	Instances Instances
	Peers     peer.Forwarder
	Hasher    *authn.Hasher
	// RunID identifies this run of the daemon. The server's lease carries the same ID.
	RunID string
	// HasKeys reports whether an app has stored any keys or queues in the cluster services.
	HasKeys func(ctx context.Context, appID string) (bool, error)
	// History holds the resource usage of the last day.
	History *history.Recorder
	// Repositories holds the open backup repositories. The field may be nil.
	Repositories *repo.Pool
	// BootChecker inspects the disks of new machines.
	BootChecker bootcheck.Checker
	// Ledgers tracks the free capacity of the servers.
	Ledgers *placement.Ledgers
	// Lost returns the servers that are considered failed, each with the time at which this server
	// noticed the failure.
	Lost func() map[string]time.Time
	// DescribeFrozen returns a warning about the workloads that this server has frozen, or "" if there
	// are none. The field may be nil.
	DescribeFrozen func(context.Context) string
	// Secrets holds the secret encryption keys.
	Secrets *secret.Keys
	// SignCertificate issues a certificate for an app instance's public key. See package
	// credential.
	SignCertificate func(copyID string, publicKey []byte) (credential.Signed, error)
	// AddressInUse reports whether another host on a local subnet has an address. The field may be nil.
	AddressInUse func(context.Context, netip.Addr) bool
	// SpoofedPackets returns this host's anti-spoofing counters by tap device. The field may be nil.
	SpoofedPackets func() (map[string]uint64, error)
	// AccessLog returns the last entries that this server has in a route's access log, oldest first.
	AccessLog func(ctx context.Context, routeID string, lines int) ([]*argonv1.RouteRequest, error)
	// HostResources lists the resources that this server holds for workloads and volumes.
	HostResources func(context.Context) ([]*peerv1.HostResource, error)
	// Route returns the source address and the device that this host uses to reach an address.
	Route func(to netip.Addr) (source netip.Addr, device string, err error)
	Now   func() time.Time
	Log   *slog.Logger

	// These fields count the operations in progress by project. A nil counter means no limit.
	Imports, Exports, RegistryCalls *peerlimit.Counter
}

// Disks adds disks to this server.
type Disks interface {
	// Add describes the disk that a request names and, unless that is a dry run, attaches it. If the disk is encrypted
	// and the request has no key, the result has only its key_id. recorded lists this server's disks in the catalog.
	Add(ctx context.Context, req *argonv1.AddDiskRequest, recorded []*argonv1.Disk) (*argonv1.AddDiskResponse, error)
}

// Members manages cluster membership and the credentials of servers and administrators.
type Members interface {
	Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error)
	CreateToken(
		ctx context.Context, servers uint32, ttl time.Duration, roles ...argonv1.Role,
	) (token string, record *argonv1.Token, err error)
	// Renew signs a new certificate for a server.
	Renew(ctx context.Context, req *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error)
	// RotateCA starts a CA rotation.
	RotateCA(ctx context.Context) (*argonv1.Cluster, error)
	// CheckToken returns an error if a join token is not valid.
	CheckToken(ctx context.Context, token string) error
	// KeyPin is the SHA-256 of this server's public key, in base64.
	KeyPin() string
	ListTokens(ctx context.Context) ([]*argonv1.Token, error)
	DeleteToken(ctx context.Context, id string) error
	// SignClient signs a client certificate, and returns the record that the caller must store.
	SignClient(
		ctx context.Context, req *argonv1.IssueClientCertificateRequest, ttl time.Duration,
	) (certificatePEM string, _ *argonv1.ClientCertificate, _ error)
	// Backup streams a backup of the catalog, together with the cluster's keys.
	Backup(ctx context.Context, without bool, send func([]byte) error) error
	// LeaderID returns the ID of the server that runs the controller, or "" if it is unknown.
	LeaderID(ctx context.Context) string
	// CatalogLoad returns the catalog's current size and its limit.
	CatalogLoad(ctx context.Context) (*argonv1.CatalogUsage, error)
}

// ImageStore stores this server's images. See image.Store.
type ImageStore interface {
	Import(ctx context.Context, id string, r image.Request, progress func(image.Progress)) (*image.Staged, error)
	Pack(
		ctx context.Context, format image.Format, about image.Description, disks []image.Source, progress func(image.Progress),
	) (*image.Packed, error)
	Send(ctx context.Context, id string, send func(off int64, data []byte) error) error
	Open(id string) (*os.File, error)
	Receive(ctx context.Context, r image.Request, progress func(image.Progress)) (*image.Received, error)
	ReceiveRoot(ctx context.Context, r image.Request, root image.Root, progress func(image.Progress)) (*image.Received, error)
	Registries() image.Registries
	Spool() (*image.Spool, error)
	QCOW2(ctx context.Context, size int64, fill func(*os.File) error, progress func(image.Progress)) (*os.File, error)
}

// Volumes attaches volumes on this server and inspects replicas.
type Volumes interface {
	// Connect attaches a volume on this server for direct access by an API client rather than by a
	// workload. If the volume is in use, the error names what is using it.
	Connect(ctx context.Context, volumeID string) (Connection, error)
	// Inspect queries the state of a replica on any server.
	Inspect(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica) (ReplicaState, error)
	// Report describes all replicas on this server.
	Report() (*peerv1.ListReplicasResponse, error)
	// OpenSnapshot opens a snapshot in a replica on this server.
	OpenSnapshot(volumeID string, replicaID, snapshotID uint32) (SnapshotView, error)
	// OpenExternalSnapshot opens a snapshot in a Ceph store until ctx is done. The view reports the
	// changes since base, or all data if base is nil.
	OpenExternalSnapshot(ctx context.Context, v *catalogv1.Volume, snapshot, base *argonv1.Snapshot) (ExternalSnapshotView, error)
}

// ExternalSnapshotView provides access to a snapshot in a Ceph store.
type ExternalSnapshotView interface {
	SnapshotView
	// Written returns a superset of the changed ranges, in order, without reading any data.
	Written() []volume.Range
}

// SnapshotView provides access to a snapshot as one replica stores it. If the snapshot is removed,
// an open SnapshotView may become invalid.
type SnapshotView interface {
	stream.Snapshot
	Close() error
}

// Connection is a volume that is attached on this server for direct access by an API client rather
// than by a workload.
type Connection interface {
	URI() string
	// Device returns the volume's block device.
	Device() volume.Device
	// Done returns a channel that is closed when the attachment ends without a call to Close. Err
	// returns the cause.
	Done() <-chan struct{}
	Err() error
	// Close releases the connection.
	Close()
}

// ReplicaState is the state that a replica reports.
type ReplicaState struct {
	Incarnation uint64
	// Sealed is the highest epoch that the replica has seen.
	Sealed uint64
	// Complete is true if the replica has no unfinished resync and no write to it has failed.
	Complete bool
}

// Consoles opens the serial consoles of guests on this server.
type Consoles interface {
	// Open returns fs.ErrNotExist if the machine has no guest on this server.
	Open(ctx context.Context, machineID string) (io.ReadWriteCloser, error)
	// LastOutput returns the final console output from the machine's most recent run on this
	// server. It returns fs.ErrNotExist if the machine has not run here.
	LastOutput(machineID string) ([]byte, error)
}

// Guests gives access to the guests on this server by machine ID. All methods return fs.ErrNotExist
// if the machine has no guest on this server. See hypervisor.Guest.
type Guests interface {
	Display(ctx context.Context, machineID string) (io.ReadWriteCloser, error)
	Screenshot(ctx context.Context, machineID string) ([]byte, error)
	Freeze(ctx context.Context, machineID string) error
	Thaw(ctx context.Context, machineID string) error
	Reset(ctx context.Context, machineID string) error
}

// Instances gives access to the containers of app instances on this server.
type Instances interface {
	// ReadLog streams the output of an instance's containers on this server, oldest line first.
	ReadLog(ctx context.Context, copyID string, q logfile.Query, send func(container.Line) error) error
	// Exec runs a command in the instance's running container. It returns fs.ErrNotExist if none is
	// running.
	Exec(ctx context.Context, copyID string, o container.ExecOptions) (container.Exit, error)
	// ForgetApp removes an app's keys from the key-value store of the cluster services. The app
	// must have no instance left on any server.
	ForgetApp(ctx context.Context, appID string) error
}

// MemberEnv returns the components of a cluster member, or an error if the server is
// unconfigured or still starting.
func MemberEnv(l Local) (*Env, error) {
	env := l.Env()
	if env == nil {
		return nil, NotMember(l)
	}
	return env, nil
}

// NotMember returns the error for a server that is unconfigured or still starting.
func NotMember(l Local) error {
	state, detail := l.Condition()
	if state == argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED {
		return Errorf(ReasonNoCluster, "this server is not part of a cluster").
			Suggest(Remedy(ActionCreate, "cluster", ""), Remedy(ActionJoin, "cluster", ""))
	}
	return Errorf(ReasonUnavailable, "%s", cmp.Or(detail, "this server is still starting: try again"))
}
