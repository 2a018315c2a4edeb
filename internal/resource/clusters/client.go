package clusters

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

// This file manages the client certificates of remote administrators.

// ListClients lists the unexpired client certificates, oldest first.
func (s Service) ListClients(ctx context.Context, req *argonv1.ListClientsRequest) (*argonv1.ListClientsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	all := resource.FromSlice(slices.Collect(st.Clients.Values()), func(c *argonv1.ClientCertificate) string {
		return resource.CreationKey(c, c.GetSerial())
	})
	list, next, err := resource.Page(ctx, req, all, func(c *argonv1.ClientCertificate) bool {
		return c.GetExpires().AsTime().After(s.Env.Now()) && (req.GetClient() == "" || c.GetClient() == req.GetClient())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListClientsResponse{Clients: list, NextPageToken: next}, nil
}

// RevokeClient revokes client certificates by name or serial number. Callers may revoke their own
// certificate. That cannot lock them out, because an administrator can always connect through a
// server's local socket.
func (s Service) RevokeClient(ctx context.Context, req *argonv1.RevokeClientRequest) (*argonv1.RevokeClientResponse, error) {
	by := s.Env.CallerName(ctx)
	res := &argonv1.RevokeClientResponse{}
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		res.Revoked = nil
		for c := range st.Clients.Values() {
			if c.GetSerial() != req.GetClient() && c.GetClient() != req.GetClient() {
				continue
			}
			if c.GetRevoked() == nil {
				c = proto.CloneOf(c)
				c.Revoked, c.RevokedBy = timestamppb.New(s.Env.Now()), by
				txn.Put(c)
			}
			res.Revoked = append(res.Revoked, c)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(res.Revoked) == 0 {
		return nil, resource.Errorf(resource.ReasonNotFound, "no client has the name or serial number %q", req.GetClient()).
			Suggest(resource.Remedy(resource.ActionList, "client", ""))
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_WARNING, "cluster", "", res.GetRevoked()[0].GetClient(), "client-revoked",
		fmt.Sprintf("certificates revoked by %s: %d", by, len(res.GetRevoked())))
	return res, nil
}

func apiAddresses(st *catalog.State) []string {
	var all []string
	for _, s := range resource.SortedRecords(&st.Servers) {
		all = append(all, APIAddress(s))
	}
	return all
}

func APIAddress(s *argonv1.Server) string {
	return net.JoinHostPort(s.GetAddress(), strconv.Itoa(int(s.GetApiPort())))
}

func CertificateWarnings(st *catalog.State, now time.Time) (w []apiview.Warning) {
	for _, s := range resource.SortedRecords(&st.Servers) {
		end := s.GetCertificateExpires()
		if end == nil || end.AsTime().Sub(now) >= record.CertificateExpiryWarning {
			continue
		}
		what := "expires"
		if end.AsTime().Before(now) {
			what = "expired"
		}
		w = append(w, apiview.About("certificate-expiry", s,
			record.Hintf("the certificate of server %s %s on %s: "+
				"the server renews it automatically while it is running and can reach a voter; check its log",
				s.GetMeta().GetName(), what, end.AsTime().UTC().Format(time.DateOnly))))
	}
	return w
}

func caRotationBlockers(st *catalog.State, now time.Time) []*argonv1.Hint {
	return record.CARotationBlockers(st.Cluster, resource.SortedRecords(&st.Servers), slices.Collect(st.Clients.Values()), now)
}

// caWarnings returns a warning that names the first blocker of a CA rotation, if any.
func caWarnings(st *catalog.State, now time.Time) []*argonv1.Hint {
	waits := caRotationBlockers(st, now)
	if len(waits) == 0 {
		return nil
	}
	warning := record.PrefixHint("CA rotation is blocked: ", waits[0])
	if more := len(waits) - 1; more > 0 {
		warning = record.Hint(fmt.Sprintf("%s; and %d more", warning.GetText(), more),
			resource.RemedyWith(resource.ActionShow, "cluster", "", "settings"))
	}
	return []*argonv1.Hint{warning}
}

// maxRenewals limits the unexpired certificates that a client can accumulate by renewing.
const maxRenewals = 50

// checkMayIssue returns an error unless the caller is a cluster admin, or renews the certificate of the call.
func checkMayIssue(ctx context.Context, st *catalog.State, req *argonv1.IssueClientCertificateRequest, ttl time.Duration) error {
	switch own := st.Clients.Get(resource.CallerFrom(ctx).Serial); {
	case own.GetRevoked() != nil:
		return resource.Errorf(resource.ReasonNotAllowed, "the certificate of client %s was revoked", own.GetClient())
	case !resource.IsClusterAdmin(ctx, st) && !isRenewal(st, own, req, ttl):
		return resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may create a client certificate")
	}
	return nil
}

// certificateOwner returns the user to whom a new certificate belongs, or nil for a metrics-only certificate.
func (s Service) certificateOwner(ctx context.Context, req *argonv1.IssueClientCertificateRequest) (*catalogv1.User, error) {
	switch {
	case req.GetMetricsOnly() && req.GetUser() != "":
		return nil, resource.Invalidf("a metrics-only certificate does not belong to a user")
	case req.GetMetricsOnly():
		return nil, nil
	}
	return access.Account(ctx, s.Env, req.GetUser())
}

// recordCertificate stores the record of a new certificate. It conflicts with a revocation of the caller's certificate,
// so that a thief cannot keep a certificate valid by renewing it.
func (s Service) recordCertificate(
	ctx context.Context, req *argonv1.IssueClientCertificateRequest, ttl time.Duration, issued *argonv1.ClientCertificate,
) error {
	return s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if err := checkMayIssue(ctx, st, req, ttl); err != nil {
			return err
		}
		if own := st.Clients.Get(resource.CallerFrom(ctx).Serial); own != nil {
			txn.Touch(own)
		}
		txn.Create(issued)
		return nil
	})
}

func isRenewal(st *catalog.State, old *argonv1.ClientCertificate, req *argonv1.IssueClientCertificateRequest, ttl time.Duration) bool {
	issued := 0
	for c := range st.Clients.Values() {
		if c.GetClient() == req.GetName() && c.GetRevoked() == nil {
			issued++
		}
	}
	life := old.GetExpires().AsTime().Sub(old.GetCreated().AsTime())
	return old.GetClient() == req.GetName() && !req.GetMetricsOnly() && ttl <= life+time.Second && issued < maxRenewals
}
