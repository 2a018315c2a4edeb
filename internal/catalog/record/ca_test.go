package record

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestCARotationBlockers(t *testing.T) {
	now := time.Now()
	old, next := CAID("old"), CAID("next")
	begun := &argonv1.Cluster{CaCertificatePem: "old", CaRotation: &argonv1.CaRotation{OtherCaCertificatePem: "next"}}
	replaced := &argonv1.Cluster{CaCertificatePem: "next", CaRotation: &argonv1.CaRotation{OtherCaCertificatePem: "old", Replaced: true}}
	server := func(signer string, trusted ...string) []*argonv1.Server {
		return []*argonv1.Server{{Meta: &argonv1.Meta{Name: "s1"}, Roles: AllRoles(), IssuingCa: signer, TrustedCas: trusted}}
	}
	client := func(ca string, left time.Duration) *argonv1.ClientCertificate {
		return &argonv1.ClientCertificate{Client: "alice", Authority: ca, Expires: timestamppb.New(now.Add(left))}
	}
	revoked := client("", time.Hour)
	revoked.Revoked = timestamppb.New(now)
	for _, tt := range []struct {
		name    string
		cluster *argonv1.Cluster
		servers []*argonv1.Server
		clients []*argonv1.ClientCertificate
		want    string // prefix of the only line; empty for no lines
	}{
		{"no rotation", &argonv1.Cluster{CaCertificatePem: "old"}, server("", "?"), nil, ""},
		{"server trusts only one CA", begun, server(old, old), []*argonv1.ClientCertificate{client(old, time.Hour)}, "server s1 does not trust"},
		{"client has an old certificate", begun, server(old, old, next), []*argonv1.ClientCertificate{client(old, time.Hour)}, "client alice"},
		{"client certificate without a recorded CA", begun, server(old, old, next), []*argonv1.ClientCertificate{client("", time.Hour)}, "client alice"},
		{"client has both certificates", begun, server(old, old, next), []*argonv1.ClientCertificate{client(next, time.Hour), client(old, time.Hour)}, ""},
		{"client certificates expired or revoked", begun, server(old, old, next), []*argonv1.ClientCertificate{client(old, -time.Hour), revoked}, ""},
		{"a server has an old certificate", replaced, server(old, old, next), nil, "server s1 has no certificate"},
		{"rotation complete", replaced, server(next, next, old), []*argonv1.ClientCertificate{client(old, time.Hour)}, ""},
	} {
		got := CARotationBlockers(tt.cluster, tt.servers, tt.clients, now)
		if (len(got) == 0) != (tt.want == "") || len(got) > 1 || len(got) == 1 && !strings.HasPrefix(got[0].GetText(), tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}
