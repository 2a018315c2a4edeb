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

// This file steers the renewals of a large cluster to the voter whose etcd leads. Any other one hands
// each of them on by an HTTP request of its own, and makes a TLS connection for each that is under way
// at the same time: after an election, thousands.

const (
	// RenewalKey marks the stream on which a server renews its lease. It looks for the leader unless it is in a
	// hurry; one that was just granted its lease knows that there is one.
	RenewalKey                                   = "argon-renewal"
	RenewalNormal, RenewalGranted, RenewalUrgent = "unhurried", "granted", "in-a-hurry"
	// handedOn is for how many servers a voter hands renewals on without sending any away, and how many
	// renewals it has under way at once.
	handedOn = 32
	// hurriedRenewals is how many it hands on for a server in a hurry, whose link to the leader may be cut.
	hurriedRenewals = 10
)

// steering is one voter's. Safe for concurrent use.
type steering struct {
	leads func() bool
	// led returns when a leader has answered, or with why none did.
	led     func(context.Context) error
	streams atomic.Int64
	turns   chan struct{}
}

func newSteering(leads func() bool, led func(context.Context) error) *steering {
	return &steering{leads: leads, led: led, turns: make(chan struct{}, handedOn)}
}

// stream is a grpc.StreamServerInterceptor.
func (s *steering) stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	mark := metadata.ValueFromIncomingContext(ss.Context(), RenewalKey)
	if len(mark) == 0 {
		return handler(srv, ss)
	}
	r := &steered{ServerStream: ss, steering: s, granted: mark[0] == RenewalGranted}
	if mark[0] == RenewalUrgent {
		r.owed = hurriedRenewals
	}
	s.streams.Add(1)
	defer s.streams.Add(-1)
	return handler(srv, r)
}

// steered is one server's stream of renewals. etcd receives and sends on it by turns.
type steered struct {
	grpc.ServerStream
	*steering
	granted bool
	// owed is how many more are handed on in any case.
	owed int
	// keepsTurn undoes that the turn ends with the stream; nil: it has none.
	keepsTurn func() bool
}

// RecvMsg implements grpc.ServerStream. Where it ends the stream, the server asks the next voter.
func (r *steered) RecvMsg(m any) error {
	if r.keepsTurn != nil && r.keepsTurn() {
		<-r.turns
	}
	r.keepsTurn = nil
	defer func() { r.granted = false }()
	if err := r.ServerStream.RecvMsg(m); err != nil || r.leads() {
		return err
	}
	if r.owed--; r.owed < 0 && r.streams.Load() > handedOn {
		return r.sendAway()
	}
	select {
	case r.turns <- struct{}{}:
		r.keepsTurn = context.AfterFunc(r.Context(), func() { <-r.turns })
		return nil
	case <-r.Context().Done():
		return io.EOF
	}
}

// sendAway ends the stream once there is a leader to be found, unless that has come to be this voter. During
// an election servers wait here, which costs nothing. To ask around would take the processors from it.
func (r *steered) sendAway() error {
	if r.granted { // and much of its lease may have gone into that
		return io.EOF
	}
	for {
		switch err := r.led(r.Context()); {
		case r.leads():
			return nil
		case err == nil:
			return io.EOF
		case !errors.Is(err, etcderrors.ErrLeaderChanged):
			return status.Error(codes.Unavailable, "this voter hears of no leader")
		}
	}
}
