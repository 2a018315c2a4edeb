package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	statusPollInterval = 50 * time.Millisecond
	// startTimeout is how long a server may take to open its socket, and readyTimeout is how long
	// WaitReady waits for the whole cluster.
	startTimeout = 30 * time.Second
	readyTimeout = 60 * time.Second
)

// waitForAPI returns once the server's API responds or the server has exited.
func (s *Server) waitForAPI(ctx context.Context) error {
	api, err := s.Client()
	if err != nil {
		return err
	}
	defer api.Close()
	s.mu.Lock()
	exited := s.exited
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		_, err := api.Cluster.Status(ctx, &argonv1.StatusRequest{})
		if err == nil {
			return nil
		}
		select {
		case <-exited:
			return s.wrapError("exited during startup", errors.New(s.lastLogLine()))
		case <-ctx.Done():
			return s.wrapError("not responding", err)
		case <-time.After(statusPollInterval):
		}
	}
}

func (s *Server) lastLogLine() string {
	data, err := os.ReadFile(s.LogPath())
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(data)), "\n")
	return lines[len(lines)-1]
}

// WaitReady waits until every server reports that it is ready, that all other servers are alive,
// and that the cluster has the expected number of voters.
func (c *Cluster) WaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	return c.each(ctx, func(ctx context.Context, s *Server) error {
		api, err := s.Client()
		if err != nil {
			return err
		}
		defer api.Close()
		for {
			status, err := api.Cluster.Status(ctx, &argonv1.StatusRequest{})
			missing := "not responding"
			if err == nil {
				missing = notReadyReason(status, len(c.servers))
			}
			if missing == "" {
				return nil
			}
			c.progress(s.Name + ": " + missing)
			if backoff.Sleep(ctx, statusPollInterval) != nil {
				return s.wrapError(missing, errors.Join(ctx.Err(), err))
			}
		}
	})
}

// notReadyReason returns why a cluster of the given size is not ready yet, or "" if it is ready.
func notReadyReason(s *argonv1.StatusResponse, servers int) string {
	if s.GetState() != argonv1.ClusterState_CLUSTER_STATE_READY {
		return strings.TrimSpace("it is " + record.FormatEnum(s.GetState()) + " " + s.GetDetail())
	}
	alive, voters := 0, 0
	for _, v := range s.GetServers() {
		if v.GetAlive() {
			alive++
		}
		if v.GetServer().GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER {
			voters++
		}
	}
	switch want := votersOf(servers); {
	case alive < servers:
		return fmt.Sprintf("%d of %d servers alive", alive, servers)
	case voters < want:
		return fmt.Sprintf("%d of %d voters so far", voters, want)
	}
	return ""
}

// votersOf returns the number of voters that a cluster of the given size has by default.
func votersOf(servers int) int {
	switch {
	case servers >= 5:
		return 5
	case servers >= 3:
		return 3
	}
	return 1
}
