package app

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/controller/keyrotation"
	"github.com/argon-cluster/argon/internal/network/dhcp"
)

// signTimeout bounds a certificate signing request to one voter.
const signTimeout = 3 * time.Second

// renewCertificate replaces the certificate in an instance's directory, and returns the time of the
// next renewal. A confined server does not have the CA for app certificates, so it asks a voter to
// sign.
func (s *Services) renewCertificate(ctx context.Context, dir, instanceID string) (time.Time, error) {
	if s.isConfined() {
		return credential.RenewWith(dir, time.Now(), func(publicKey []byte) (credential.Signed, error) {
			return s.signAtVoter(ctx, instanceID, publicKey)
		})
	}
	ca, owner, err := s.caFor(instanceID)
	if err != nil {
		return time.Time{}, err
	}
	return ca.Renew(dir, owner, time.Now())
}

func (s *Services) signAtVoter(ctx context.Context, instanceID string, publicKey []byte) (signed credential.Signed, err error) {
	err = peer.TryVoters(s.o.View.State(), func(voter *argonv1.Server) error {
		ctx, cancel := s.o.View.WithTimeout(ctx, signTimeout)
		defer cancel()
		req := &peerv1.SignAppCertificateRequest{MachineId: instanceID, PublicKey: publicKey}
		res, err := s.o.Peers.PeerAt(voter).SignAppCertificate(ctx, req)
		if err == nil {
			signed = credential.Signed{Certificate: res.GetCertificate(), CA: res.GetCaCertificate()}
		}
		return err
	})
	return signed, err
}

// SignCertificate implements resource.Env.SignCertificate.
func (s *Services) SignCertificate(instanceID string, publicKey []byte) (credential.Signed, error) {
	ca, owner, err := s.caFor(instanceID)
	if err != nil {
		return credential.Signed{}, err
	}
	return ca.Sign(owner, publicKey, time.Now())
}

// caFor returns the app CA, and the identity of an instance according to the catalog.
func (s *Services) caFor(instanceID string) (*credential.CA, credential.Owner, error) {
	st := s.o.View.State()
	c := st.Machines.Get(instanceID)
	if c.GetInstanceOf() == nil {
		return nil, credential.Owner{}, fmt.Errorf("instance %s does not exist", instanceID)
	}
	seed, err := keyrotation.AppCASeed(s.o.Keys, st.Cluster)
	if err != nil {
		return nil, credential.Owner{}, fmt.Errorf("load app CA: %w", err)
	}
	if seed, err = credential.ProjectSeed(seed, st.ProjectIdentity(c.GetMeta().GetProject())); err != nil {
		return nil, credential.Owner{}, fmt.Errorf("derive the app CA of the project: %w", err)
	}
	ca, err := credential.Derive(seed, st.Cluster.GetId())
	return ca, ownerOf(st, c), err
}

// ownerOf returns the names and addresses for an instance's certificate.
func ownerOf(st *catalog.State, c *catalogv1.Machine) credential.Owner {
	owner := credential.Owner{App: c.GetInstanceOf().GetApp(), Instance: int(c.GetInstanceOf().GetNumber())}
	for _, name := range []string{owner.App, c.GetMeta().GetName()} {
		owner.Names = append(owner.Names, name)
		for _, i := range c.GetSpec().GetNetworks() {
			network := st.Networks.Get(i.GetNetworkId()).GetMeta().GetName()
			owner.Names = append(owner.Names, name+"."+network+"."+dhcp.Domain)
		}
	}
	for _, i := range c.GetSpec().GetNetworks() {
		for _, text := range i.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil {
				owner.Addresses = append(owner.Addresses, a)
			}
		}
	}
	return owner
}

// isConfined reports whether this server's catalog record or its certificate marks the server as
// confined. The record and the certificate disagree briefly after the server's roles change.
func (s *Services) isConfined() bool {
	return s.o.HasConfinedCertificate() || record.Confined(s.o.View.State().Servers.Get(s.o.ServerID))
}
