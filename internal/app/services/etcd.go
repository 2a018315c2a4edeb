package services

import (
	"context"
	"fmt"
	"net/http"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

// newEtcd returns the etcd client API for one app. It omits the calls that change membership,
// manage users or perform maintenance.
func newEtcd(space *appetcd.Space, client *clientv3.Client) http.Handler {
	s := grpc.NewServer(grpc.MaxRecvMsgSize(MaxMessageBytes), maxElements.GRPCOption(),
		grpc.UnaryInterceptor(meterCall), grpc.StreamInterceptor(meterStream))
	services := space.Services()
	etcdserverpb.RegisterKVServer(s, services.KV)
	etcdserverpb.RegisterLeaseServer(s, services.Lease)
	etcdserverpb.RegisterWatchServer(s, services.Watch)
	v3lockpb.RegisterLockServer(s, v3lock.NewLockServer(client))
	v3electionpb.RegisterElectionServer(s, v3election.NewElectionServer(client))
	etcdserverpb.RegisterClusterServer(s, singleMemberServer{client: client})
	etcdserverpb.RegisterMaintenanceServer(s, statusOnlyServer{client: client})
	return s
}

// memberID is the ID of the only etcd member that an app sees.
const memberID = 1

// singleMemberServer reports this socket as the only etcd member to clients that discover
// endpoints.
type singleMemberServer struct {
	etcdserverpb.UnimplementedClusterServer
	client *clientv3.Client
}

func (o singleMemberServer) MemberList(ctx context.Context, _ *etcdserverpb.MemberListRequest) (*etcdserverpb.MemberListResponse, error) {
	header, err := header(ctx, o.client)
	if err != nil {
		return nil, err
	}
	url := fmt.Sprintf("http://127.0.0.1:%d", LocalPort) // every client can use TCP
	return &etcdserverpb.MemberListResponse{Header: header, Members: []*etcdserverpb.Member{
		{ID: memberID, Name: "argon", PeerURLs: []string{url}, ClientURLs: []string{url}},
	}}, nil
}

// statusOnlyServer implements only the Status call of etcd's maintenance service, for health
// checks.
type statusOnlyServer struct {
	etcdserverpb.UnimplementedMaintenanceServer
	client *clientv3.Client
}

func (o statusOnlyServer) Status(ctx context.Context, _ *etcdserverpb.StatusRequest) (*etcdserverpb.StatusResponse, error) {
	header, err := header(ctx, o.client)
	if err != nil {
		return nil, err
	}
	return &etcdserverpb.StatusResponse{Header: header, Version: version.Version, Leader: memberID, RaftTerm: header.RaftTerm}, nil
}

func header(ctx context.Context, client *clientv3.Client) (*etcdserverpb.ResponseHeader, error) {
	res, err := client.Get(ctx, "\x00", clientv3.WithCountOnly())
	if err != nil {
		return nil, err
	}
	res.Header.MemberId = memberID
	return res.Header, nil
}
