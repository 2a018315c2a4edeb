package etcd

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// This file redirects the lease renewals of a large cluster to the etcd leader. Without the
// redirect, a follower forwards each renewal in a separate HTTP request, and opens a TLS connection
// for each concurrent request. After an election, it would open thousands of connections.

const (
	// RenewalKey is the gRPC metadata key that marks a lease renewal stream, and the other
	// constants are its values. A follower may redirect a RenewalNormal stream to the etcd leader.
	// It serves the first renewals of a RenewalUrgent stream without redirecting. RenewalGranted is
	// like RenewalNormal, but the follower does not wait for a leader before it redirects: the
	// lease was just granted, so a leader is known to exist.
	RenewalKey                                   = "argon-renewal"
	RenewalNormal, RenewalGranted, RenewalUrgent = "unhurried", "granted", "in-a-hurry"
	// maxForwarded is the number of lease renewal streams up to which an etcd follower forwards
	// renewals to the leader. With more streams, it redirects the clients instead. maxForwarded
	// also limits the forwarded renewals in flight.
	maxForwarded = 32
	// urgentRenewals is the number of lease renewals on a RenewalUrgent stream that a follower
	// forwards to the etcd leader before it considers a redirect. A redirect might not help,
	// because the renewing server might be unable to reach the leader directly.
	urgentRenewals = 10
)

// steering decides whether a voter forwards lease renewals to the etcd leader or redirects their
// senders to another voter. It is safe for concurrent use.
type steering struct {
	isLeader func() bool
	// awaitLeader returns nil once a leader has responded, or the reason why none did.
	awaitLeader func(context.Context) error
	streams     atomic.Int64
	slots       chan struct{}
}

func newSteering(leads func() bool, led func(context.Context) error) *steering {
	return &steering{isLeader: leads, awaitLeader: led, slots: make(chan struct{}, maxForwarded)}
}

// stream is a grpc.StreamServerInterceptor.
func (s *steering) stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	mark := metadata.ValueFromIncomingContext(ss.Context(), RenewalKey)
	if len(mark) == 0 {
		return handler(srv, ss)
	}
	r := &steeredStream{ServerStream: ss, steering: s, granted: mark[0] == RenewalGranted}
	if mark[0] == RenewalUrgent {
		r.unconditional = urgentRenewals
	}
	s.streams.Add(1)
	defer s.streams.Add(-1)
	return handler(srv, r)
}

// steeredStream is one server's renewal stream. etcd alternates between receiving and sending on
// it.
type steeredStream struct {
	grpc.ServerStream
	*steering
	granted bool
	// unconditional is the number of further renewals that are forwarded without considering a
	// redirect.
	unconditional int
	// stopRelease cancels the callback that would release the stream's slot in the semaphore of
	// forwarded renewals when the stream ends. It is nil if the stream holds no slot.
	stopRelease func() bool
}

// RecvMsg implements grpc.ServerStream. It may end the stream, which makes the server that is
// renewing its lease try the next voter.
func (r *steeredStream) RecvMsg(m any) error {
	if r.stopRelease != nil && r.stopRelease() {
		<-r.slots
	}
	r.stopRelease = nil
	defer func() { r.granted = false }()
	if err := r.ServerStream.RecvMsg(m); err != nil || r.isLeader() {
		return err
	}
	if r.unconditional--; r.unconditional < 0 && r.streams.Load() > maxForwarded {
		return r.redirect()
	}
	select {
	case r.slots <- struct{}{}:
		r.stopRelease = context.AfterFunc(r.Context(), func() { <-r.slots })
		return nil
	case <-r.Context().Done():
		return io.EOF
	}
}

// redirect waits until etcd has a leader, and then ends the stream so that the client tries another
// voter. It keeps the stream open if this voter has become the leader. Waiting here is free,
// whereas clients that polled the voters would take CPU time from the election.
func (r *steeredStream) redirect() error {
	if r.granted { // Do not wait for a leader: much of the lease's TTL may have elapsed during the grant.
		return io.EOF
	}
	for {
		switch err := r.awaitLeader(r.Context()); {
		case r.isLeader():
			return nil
		case err == nil:
			return io.EOF
		case !errors.Is(err, etcderrors.ErrLeaderChanged):
			return status.Error(codes.Unavailable, "this voter has no leader in etcd")
		}
	}
}
