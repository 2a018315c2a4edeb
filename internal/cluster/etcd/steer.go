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

// This file redirects the lease renewals of a large cluster from etcd followers to the etcd leader.
// Without the redirect, an etcd follower forwards each renewal in a separate HTTP request, and
// opens a TLS connection for each concurrent request. After an election, the follower would open
// thousands of connections.

const (
	// RenewalKey is the gRPC metadata key that marks a lease renewal stream. The other constants
	// are its values, which tell an etcd follower how to treat the stream.
	//
	// With RenewalNormal, the follower may redirect the stream to the etcd leader. With
	// RenewalUrgent, the follower serves the first renewals without redirecting. RenewalGranted is
	// like RenewalNormal, except that the follower redirects without first waiting for a leader. It
	// is used when the lease was just granted, which proves that a leader exists.
	RenewalKey                                   = "argon-renewal"
	RenewalNormal, RenewalGranted, RenewalUrgent = "unhurried", "granted", "in-a-hurry"
	// maxForwarded is the maximum number of lease renewal streams that an etcd follower serves by
	// forwarding to the etcd leader. If it has more streams, the follower redirects the clients
	// instead. maxForwarded also limits the number of forwarded renewals in flight.
	maxForwarded = 32
	// urgentRenewals is the number of lease renewals on a RenewalUrgent stream that an etcd
	// follower always forwards to the etcd leader. Only later renewals may be redirected. A
	// redirect does not always help, because the renewing server may be unable to reach the etcd
	// leader directly.
	urgentRenewals = 10
)

// steering decides how a voter handles lease renewals. The voter either forwards them to the etcd
// leader, or redirects the renewing server to another voter. steering is safe for concurrent use.
type steering struct {
	isLeader func() bool
	// awaitLeader waits for a response from the etcd leader. It returns an error if no leader
	// responds.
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

// steeredStream is one server's lease renewal stream, which this voter may end in order to redirect
// the server. etcd alternates between receiving and sending on the stream.
type steeredStream struct {
	grpc.ServerStream
	*steering
	granted bool
	// unconditional is the number of further lease renewals that this voter must forward to the
	// etcd leader before it may redirect the stream.
	unconditional int
	// stopRelease cancels a cleanup callback. A stream that is forwarding a lease renewal holds a
	// slot in a semaphore, and the callback releases that slot if the stream ends. stopRelease is
	// nil if the stream holds no slot.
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
// voter. If this voter has become the etcd leader, the stream stays open. Redirecting earlier would
// make clients poll the voters, which would take CPU time away from the election.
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
