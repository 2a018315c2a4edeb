package multipath

import (
	"context"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
)

// listenRetryInterval is the delay between attempts to listen on the data address.
const listenRetryInterval = time.Second

// Serve listens on a port of this server's data address until ctx is done, and calls serve with the
// listener. The serve function must return when the listener is closed. Serve follows changes of
// the data address, and waits while there is none or the host does not have it.
func (m *Monitor) Serve(ctx context.Context, port int, serve func(net.Listener)) {
	var serving sync.WaitGroup
	defer serving.Wait()
	errLog := loop.ErrorLog{Log: m.log, Message: "cannot listen on data address; retrying"}
	for ctx.Err() == nil {
		address, _ := m.ownAddress()
		if address == "" {
			m.awaitOtherAddress(ctx, address, nil)
			continue
		}
		ln, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(address, strconv.Itoa(port)))
		if errLog.Report(ctx, err); err != nil {
			m.awaitOtherAddress(ctx, address, time.After(listenRetryInterval))
			continue
		}
		serving.Go(func() { serve(ln) })
		m.awaitOtherAddress(ctx, address, nil)
		_ = ln.Close() // The serve function may have closed it already.
	}
}

func (m *Monitor) ownAddress() (address string, changed <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.own, m.changed
}

// awaitOtherAddress returns when this server's data address differs from the given one, the timeout
// fires, or ctx is done.
func (m *Monitor) awaitOtherAddress(ctx context.Context, address string, timeout <-chan time.Time) {
	for own, changed := m.ownAddress(); own == address; own, changed = m.ownAddress() {
		select {
		case <-changed:
		case <-timeout:
			return
		case <-ctx.Done():
			return
		}
	}
}
