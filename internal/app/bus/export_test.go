package bus

import (
	"context"
	"log/slog"
	"os"

	"github.com/nats-io/nats-server/v2/server"
)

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

// ObservedBroker is like ServeBroker, and sends the broker's nats-server to the given channel.
func ObservedBroker(started chan<- *server.Server) BrokerFunc {
	return func(ctx context.Context, control *os.File, log *slog.Logger) error {
		return serveBroker(ctx, control, log, func(s *server.Server) { started <- s })
	}
}
