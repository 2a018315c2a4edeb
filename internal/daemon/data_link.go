package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file: a server's data address, on a link of its own beside the ordinary one.

const (
	// linkTimeout is how long a data address may take to answer, and silentFor how
	// long one that did not is left alone: each new connection would wait for it.
	linkTimeout = 500 * time.Millisecond
	silentFor   = 10 * time.Second
	// linkPause is between two tries to listen at an address that is not there yet.
	linkPause = time.Second
)

// dataLinks chooses by which address a server's data port is reached. Safe for
// concurrent use.
type dataLinks struct {
	now func() time.Time

	mu sync.Mutex
	// silent has the data addresses that did not answer, and until when that counts.
	silent map[string]time.Time
}

// connect connects by the data address if there is one that answers, else by the
// ordinary one.
func (l *dataLinks) connect(ctx context.Context, s *argonv1.Server, dial func(address string, timeout time.Duration) (*tls.Conn, error)) (*tls.Conn, error) {
	link := s.GetDataAddress()
	if link == "" || l.isSilent(link) {
		return dial(s.GetAddress(), handshakeTimeout)
	}
	conn, err := dial(link, linkTimeout)
	if err == nil {
		return conn, nil
	}
	refused := errors.Is(err, syscall.ECONNREFUSED) // which takes no time
	if !refused && ctx.Err() == nil {
		l.note(link)
	}
	conn, err = dial(s.GetAddress(), handshakeTimeout)
	if err != nil || !refused {
		return conn, err
	}
	// A server that starts lets nobody in before it listens at both (serveData).
	better, err := dial(link, linkTimeout)
	if err != nil {
		return conn, nil
	}
	_ = conn.Close()
	return better, nil
}

func (l *dataLinks) isSilent(address string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.now().Before(l.silent[address])
}

func (l *dataLinks) note(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.silent == nil {
		l.silent = map[string]time.Time{}
	}
	l.silent[address] = l.now().Add(silentFor)
}

// serveData serves the data port, at the data address, too, if there is one. That may
// come later than the server, which does not wait for it.
func (s *server) serveData(ctx context.Context, m *memberParts, ordinary net.Listener) error {
	var link sync.WaitGroup
	defer link.Wait()
	if address := m.dataAddress; address != "" {
		ln, err := listenTCP(ctx, "data", address, s.DataPort)
		if err != nil {
			s.Log.Warn("nobody reaches this server at its data address yet", "address", address, "err", err)
		}
		link.Go(func() {
			for err != nil {
				if backoff.Sleep(ctx, linkPause) != nil {
					return
				}
				ln, err = listenTCP(ctx, "data", address, s.DataPort)
			}
			_ = m.data.run(ctx, ln)
		})
	}
	return m.data.run(ctx, ordinary)
}

// checkDataAddress refuses what can't be a data address of this host; empty is none.
func checkDataAddress(ctx context.Context, address, ordinary string) error {
	if address == "" {
		return nil
	}
	ip, err := netip.ParseAddr(address)
	if err != nil || !ip.IsGlobalUnicast() {
		return fmt.Errorf("data address %q: give an IP address that other servers can reach", address)
	}
	if other, err := netip.ParseAddr(ordinary); err == nil && other.Unmap() == ip.Unmap() {
		return fmt.Errorf("data address %s is the server's ordinary one: give its address on another link, or none", address)
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(address, "0"))
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return fmt.Errorf("data address %s is not an address of this host", address)
	}
	if err != nil {
		return fmt.Errorf("listening at data address %s: %w", address, err)
	}
	return ln.Close()
}

// SetDataAddress implements rpc.Local: by the restart all others connect anew.
func (s *server) SetDataAddress(ctx context.Context, address string) error {
	if err := checkDataAddress(ctx, address, s.Address); err != nil {
		return err
	}
	_, err := s.member.Store().Servers.Update(ctx, s.member.ID(), func(r *argonv1.Server) error {
		r.DataAddress = address
		return nil
	})
	if err != nil {
		return fmt.Errorf("write this server's record: %w", err)
	}
	s.Log.Info("this daemon ends for one with another data address", "address", address)
	s.restart() // calls under way, this one too, are let finish
	return nil
}
