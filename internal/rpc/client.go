package rpc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file: the certificates of remote administrators.

// ListClients lists them, the oldest first.
func (s clusterService) ListClients(ctx context.Context, req *connect.Request[argonv1.ListClientsRequest]) (*connect.Response[argonv1.ListClientsResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	all := few(slices.Collect(st.Clients.Values()), func(c *argonv1.ClientCertificate) string { return byTime(c, c.GetSerial()) })
	list, next, err := page(req.Msg, all, func(c *argonv1.ClientCertificate) bool {
		return c.GetExpires().AsTime().After(p.Now()) && (req.Msg.GetClient() == "" || c.GetClient() == req.Msg.GetClient())
	})
	return answer(&argonv1.ListClientsResponse{Clients: list, NextPageToken: next}, err)
}

// RevokeClient also revokes the caller's own certificate, if it is told to: the
// servers' own sockets always let an administrator in.
func (s clusterService) RevokeClient(ctx context.Context, req *connect.Request[argonv1.RevokeClientRequest]) (*connect.Response[argonv1.RevokeClientResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	by := callerName(st, p.askedAt(ctx), callerOf(ctx))
	res := &argonv1.RevokeClientResponse{}
	for c := range st.Clients.Values() {
		if c.GetSerial() != req.Msg.GetClient() && c.GetClient() != req.Msg.GetClient() {
			continue
		}
		rec, err := p.Store.Clients.Update(ctx, c.GetSerial(), func(c *argonv1.ClientCertificate) error {
			if c.Revoked != nil {
				return catalog.ErrUnchanged
			}
			c.Revoked, c.RevokedBy = timestamppb.New(p.Now()), by
			return nil
		})
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return nil, err
		}
		res.Revoked = append(res.Revoked, rec)
	}
	if len(res.Revoked) == 0 {
		return nil, failure(reasonNotFound, "no client has the name or the serial number %q: see `argon client ls`", req.Msg.GetClient())
	}
	p.tell(ctx, argonv1.Severity_SEVERITY_WARNING, "cluster", "", res.GetRevoked()[0].GetClient(), "client-revoked",
		fmt.Sprintf("certificates revoked by %s: %d", by, len(res.GetRevoked())))
	return answer(res, nil)
}

// callerName is who calls, for records.
func callerName(st *catalog.State, serverID string, c Caller) string {
	switch c.Kind {
	case Client:
		return "client " + c.ID
	case Server:
		return "server " + serverName(st, c.ID)
	default:
		return "server " + serverName(st, serverID)
	}
}

// stillClient refuses certificates that were revoked. One that no record knows was
// signed by an argon that kept none: it is written down now, so that it can be
// revoked.
func (a *API) stillClient(ctx context.Context, c Caller) error {
	p := a.local.Parts()
	if p == nil {
		return nil // there is nothing to be had yet
	}
	rec := p.View.State().Clients.Get(c.Serial)
	if rec.GetRevoked() != nil {
		return errRevoked(c)
	}
	if rec == nil && c.By == nil { // a forwarding server could invent any number of clients
		a.noteClient(ctx, p, c)
	}
	return nil
}

func errRevoked(c Caller) error {
	return failure(reasonNotAllowed, "the certificate of client %s was revoked: another one comes from `argon client create` on a server", c.ID)
}

// noteClient fails only so that the next call tries again.
func (a *API) noteClient(ctx context.Context, p *Parts, c Caller) {
	bounded, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	err := p.Store.Clients.Create(bounded, &argonv1.ClientCertificate{
		Serial: c.Serial, Client: c.ID, Created: timestamppb.New(p.Now()), Expires: timestamppb.New(c.Expires),
		MetricsOnly: c.Kind == Monitor,
	})
	if err != nil && !errors.Is(err, catalog.ErrExists) {
		a.log.Warn("a client certificate from before they were recorded can't be", "client", c.ID, "err", err)
	}
}

// apiAddresses are where the servers' APIs are reached.
func apiAddresses(st *catalog.State) []string {
	var all []string
	for _, s := range sorted(&st.Servers) {
		all = append(all, apiAddress(s))
	}
	return all
}

func apiAddress(s *argonv1.Server) string {
	return net.JoinHostPort(s.GetAddress(), strconv.Itoa(int(s.GetApiPort())))
}

func certificateWarnings(st *catalog.State, now time.Time) []string {
	var w []string
	for _, s := range sorted(&st.Servers) {
		end := s.GetCertificateExpires()
		if end == nil || end.AsTime().Sub(now) >= record.CertificateLate {
			continue
		}
		what := "ends"
		if end.AsTime().Before(now) {
			what = "ended"
		}
		w = append(w, fmt.Sprintf("the certificate of server %s %s at %s: it renews it by itself, while it runs and reaches a voter: see its log",
			s.GetMeta().GetName(), what, end.AsTime().UTC().Format(time.DateOnly)))
	}
	return w
}

func caWaits(st *catalog.State, now time.Time) []string {
	return record.CAWaits(st.Cluster, sorted(&st.Servers), slices.Collect(st.Clients.Values()), now)
}

// caWarnings name one of those that a change of the authority waits for.
func caWarnings(st *catalog.State, now time.Time) []string {
	waits := caWaits(st, now)
	if len(waits) == 0 {
		return nil
	}
	more := ""
	if len(waits) > 1 {
		more = fmt.Sprintf("; and %d more: see `argon cluster show`", len(waits)-1)
	}
	return []string{"the change of the authority waits: " + waits[0] + more}
}
