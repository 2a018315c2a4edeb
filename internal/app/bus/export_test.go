package bus

import "github.com/nats-io/nats-server/v2/server"

// Limits that tests compare with.
const (
	MaxQueuedBytes  = maxQueuedBytes
	MaxInputBacklog = maxInputBacklog
)

// SetQuota lowers the limits on stored messages, so that a test reaches them quickly.
func (o *Options) SetQuota(subjects, idBytes int, storageBytes uint64) {
	o.adjust = func(b *bus) {
		b.quota.subjects, b.quota.idBytes, b.quota.storageBytes = subjects, idBytes, storageBytes
	}
}

// SendServer makes the bus send its *server.Server to the given channel once that nats-server is
// running.
func (o *Options) SendServer(to chan<- *server.Server) {
	o.adjust = func(b *bus) { to <- b.nats }
}

// KeyOf returns the key of an account.
var KeyOf = keyOf

// ClosedClients returns the number of closed connections that the mesh remembers, and the number of open ones.
func (m *Mesh) ClosedClients() (closed, open int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	list, _ := m.nats.Connz(&server.ConnzOptions{State: server.ConnClosed})
	return len(list.Conns), m.nats.NumClients()
}
