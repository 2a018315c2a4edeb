package confined

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	confinedv1 "github.com/argon-cluster/argon/api/argon/confined/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// readRetry is the pause before a read is repeated at the next voter.
const readRetry = 25 * time.Millisecond

// Client calls a voter's Gateway. It uses an etcd client's connection, so it fails over between
// voters together with that etcd client. Client implements catalog.Remote and is safe for
// concurrent use.
type Client struct {
	conn grpc.ClientConnInterface
	// Store determines the timeout of unary RPCs. It may be nil; see catalog.Store.WithTimeout.
	Store *catalog.Store
}

// NewClient returns a Client that uses conn.
func NewClient(conn grpc.ClientConnInterface) *Client { return &Client{conn: conn} }

// write makes a call without retrying, because the outcome is unknown if the voter fails.
func (c *Client) write(ctx context.Context, method string, req, res any) error {
	ctx, cancel := c.Store.WithTimeout(ctx)
	defer cancel()
	if err := c.conn.Invoke(ctx, MethodPrefix+method, req, res, grpc.WaitForReady(true)); err != nil {
		return fromStatus(method, err)
	}
	return nil
}

// read repeats a call while voters are unavailable.
func (c *Client) read(ctx context.Context, method string, req, res any) error {
	ctx, cancel := c.Store.WithTimeout(ctx)
	defer cancel()
	for {
		err := c.write(ctx, method, req, res)
		if status.Code(err) != codes.Unavailable || backoff.Sleep(ctx, readRetry) != nil {
			return err
		}
	}
}

// Revision implements catalog.Remote.
func (c *Client) Revision(ctx context.Context) (int64, error) {
	res := &confinedv1.GetRevisionResponse{}
	err := c.read(ctx, "GetRevision", &confinedv1.GetRevisionRequest{}, res)
	return res.GetRevision(), err
}

// Cluster implements catalog.Remote.
func (c *Client) Cluster(ctx context.Context) (*argonv1.Cluster, error) {
	res := &confinedv1.GetClusterResponse{}
	err := c.read(ctx, "GetCluster", &confinedv1.GetClusterRequest{}, res)
	return res.GetCluster(), err
}

// Sources implements catalog.Remote.
func (c *Client) Sources(ctx context.Context) (*argonv1.Cluster, []*argonv1.Server, error) {
	res := &confinedv1.ListSourcesResponse{}
	err := c.read(ctx, "ListSources", &confinedv1.ListSourcesRequest{}, res)
	return res.GetCluster(), res.GetServers(), err
}

// Get implements catalog.Remote.
func (c *Client) Get(ctx context.Context, ref catalog.Ref) (catalog.Record, error) {
	res := &confinedv1.GetRecordResponse{}
	if err := c.read(ctx, "GetRecord", &confinedv1.GetRecordRequest{Kind: ref.Kind, Id: ref.ID}, res); err != nil {
		return nil, err
	}
	return unwrap(res.GetRecord())
}

// CloudInit implements catalog.Remote.
func (c *Client) CloudInit(ctx context.Context, machineID, contentID string) (*argonv1.CloudInit, error) {
	res := &confinedv1.GetCloudInitResponse{}
	err := c.read(ctx, "GetCloudInit", &confinedv1.GetCloudInitRequest{MachineId: machineID, ContentId: contentID}, res)
	return res.GetCloudInit(), err
}

// ListEvents implements catalog.Remote.
func (c *Client) ListEvents(ctx context.Context, limit int, kind, name string) ([]*argonv1.Event, error) {
	res := &confinedv1.ListEventsResponse{}
	err := c.read(ctx, "ListEvents", &confinedv1.ListEventsRequest{Limit: uint32(max(limit, 0)), Kind: kind, SubjectName: name}, res)
	return res.GetEvents(), err
}

// Update implements catalog.Remote.
func (c *Client) Update(ctx context.Context, records []catalog.Record) (int64, error) {
	req, res := &confinedv1.UpdateRecordsRequest{}, &confinedv1.UpdateRecordsResponse{}
	for _, r := range records {
		req.Records = append(req.Records, wrap(r))
	}
	err := c.write(ctx, "UpdateRecords", req, res)
	return res.GetRevision(), err
}

// PutUsage implements catalog.Remote.
func (c *Client) PutUsage(ctx context.Context, u *argonv1.Usage) error {
	return c.write(ctx, "ReportUsage", &confinedv1.ReportUsageRequest{Usage: u}, &confinedv1.ReportUsageResponse{})
}

// PutVolumeStatus implements catalog.Remote.
func (c *Client) PutVolumeStatus(ctx context.Context, statuses []*argonv1.PrimaryStatus) error {
	return c.write(ctx, "ReportVolumeStatus", &confinedv1.ReportVolumeStatusRequest{Statuses: statuses},
		&confinedv1.ReportVolumeStatusResponse{})
}

// AppendEvents implements catalog.Remote.
func (c *Client) AppendEvents(ctx context.Context, events []*argonv1.Event) error {
	return c.write(ctx, "AppendEvents", &confinedv1.AppendEventsRequest{Events: events}, &confinedv1.AppendEventsResponse{})
}

// StartAppEtcd asks a voter to start the app etcd, unless a start is already pending.
func (c *Client) StartAppEtcd(ctx context.Context) error {
	return c.write(ctx, "StartAppEtcd", &confinedv1.StartAppEtcdRequest{}, &confinedv1.StartAppEtcdResponse{})
}

// GrantLease creates an etcd lease for the calling server and returns its ID. It replaces the
// server's lease record in the catalog with l, which is attached to the new etcd lease.
func (c *Client) GrantLease(ctx context.Context, l *argonv1.Lease) (clientv3.LeaseID, error) {
	res := &confinedv1.GrantLeaseResponse{}
	err := c.write(ctx, "GrantLease", &confinedv1.GrantLeaseRequest{Lease: l}, res)
	return clientv3.LeaseID(res.GetLeaseId()), err
}

// RenewLease opens a stream that renews the caller's lease. It behaves like etcd's LeaseKeepAlive.
func (c *Client) RenewLease(ctx context.Context) (etcdserverpb.Lease_LeaseKeepAliveClient, error) {
	stream, err := c.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, RenewLeaseMethod)
	if err != nil {
		return nil, err
	}
	return renewalClient{stream}, nil
}

type renewalClient struct{ grpc.ClientStream }

func (r renewalClient) Send(req *etcdserverpb.LeaseKeepAliveRequest) error {
	return r.SendMsg(&confinedv1.RenewLeaseRequest{LeaseId: req.GetID()})
}

func (r renewalClient) Recv() (*etcdserverpb.LeaseKeepAliveResponse, error) {
	res := &confinedv1.RenewLeaseResponse{}
	if err := r.RecvMsg(res); err != nil {
		return nil, err
	}
	return &etcdserverpb.LeaseKeepAliveResponse{TTL: res.GetTtlSeconds()}, nil
}
