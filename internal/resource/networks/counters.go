package networks

import (
	"context"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	// counterTimeout bounds the wait for the counters of all servers.
	counterTimeout = 2 * time.Second
	// counterConcurrency is the number of servers that are asked at once.
	counterConcurrency = 32
)

// GetNicCounters returns the anti-spoofing counters of the NICs on this server.
func (s Service) GetNicCounters(context.Context, *peerv1.GetNicCountersRequest) (*peerv1.GetNicCountersResponse, error) {
	if s.Env.SpoofedPackets == nil {
		return &peerv1.GetNicCountersResponse{}, nil
	}
	packets, err := s.Env.SpoofedPackets()
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	return &peerv1.GetNicCountersResponse{SpoofedPackets: packets}, nil
}

// addCounters sets the counters of the members whose servers respond in time.
func (s Service) addCounters(ctx context.Context, st *catalog.State, members []*argonv1.NetworkMember) {
	byServer := map[string]map[string]*argonv1.NetworkMember{} // by server ID and tap device
	for _, member := range members {
		m := catalog.Named(&st.Machines, member.GetMachine())
		id := m.GetAssignment().GetServerId()
		if byServer[id] == nil {
			byServer[id] = map[string]*argonv1.NetworkMember{}
		}
		byServer[id][layout.TapName(m.GetMeta().GetId(), member.GetMac())] = member
	}
	delete(byServer, "")
	ctx, cancel := s.Env.View.WithTimeout(ctx, counterTimeout)
	defer cancel()
	calls := panics.NewGroup()
	calls.SetLimit(counterConcurrency)
	for id, byTap := range byServer {
		calls.Go(func() error {
			res, err := s.countersOf(ctx, id)
			for tap, member := range byTap {
				if n, ok := res.GetSpoofedPackets()[tap]; ok {
					member.SpoofedPackets = &n
				}
			}
			return err
		})
	}
	if err := calls.Wait(); err != nil {
		s.Env.Log.Debug("failed to read NIC counters", "err", err)
	}
}

func (s Service) countersOf(ctx context.Context, serverID string) (*peerv1.GetNicCountersResponse, error) {
	if serverID == s.Env.ServerID {
		return s.GetNicCounters(ctx, nil)
	}
	peer, err := s.Env.Peers.Peer(serverID)
	if err != nil {
		return nil, err
	}
	return peer.GetNicCounters(ctx, &peerv1.GetNicCountersRequest{})
}
