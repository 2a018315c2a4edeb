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

// This file redirects the lease renewals of a large cluster to the etcd leader. A follower forwards
// each renewal in a separate HTTP request, and opens a TLS connection for each concurrent request.
// After an election it would open thousands.

const (
	// RenewalKey is the gRPC metadata key that marks a lease renewal stream, and the other
	// constants are its values. A RenewalNormal stream may be redirected to the leader, and a
	// RenewalUrgent stream is served by a follower at first. RenewalGranted is like RenewalNormal
	// for a lease that was just granted, so a leader is known to exist.
	RenewalKey                                   = "argon-renewal"
	RenewalNormal, RenewalGranted, RenewalUrgent = "unhurried", "granted", "in-a-hurry"
	// maxForwarded is the number of servers for which a follower forwards renewals without
	// redirecting any. It also limits the forwarded renewals in flight.
	maxForwarded = 32
	// urgentRenewals is the number of renewals that a follower always forwards on an urgent stream,
	// because that server's link to the leader may be cut.
	urgentRenewals = 10
)

// steering holds one voter's renewal steering state. It is safe for concurrent use.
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
	// stopRelease cancels the automatic release of the stream's slot when the stream ends. It is
	// nil if the stream holds no slot.
	stopRelease func() bool
}

// RecvMsg implements grpc.ServerStream. If it ends the stream, the server tries the next voter.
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

// redirect ends the stream once a leader exists, unless this voter has become the leader. During an
// election, servers wait here at no cost. Polling the voters would take CPU time from the election.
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
