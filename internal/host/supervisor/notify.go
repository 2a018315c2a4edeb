package supervisor

import (
	"log/slog"
	"strings"

	"github.com/coreos/go-systemd/v22/daemon"
)

// notifyName is the environment variable that names the service manager's socket. Neither the
// daemon nor the guests inherit the variable. Only the supervisor, which is the service's main
// process, sends notifications. A guest therefore cannot forge one.
const notifyName = "NOTIFY_SOCKET"

// serviceManager notifies the service manager that started the supervisor, such as systemd, if
// there is one. See sd_notify(3).
type serviceManager struct{ log *slog.Logger }

func (m serviceManager) notify(lines ...string) {
	if _, err := daemon.SdNotify(false, strings.Join(lines, "\n")); err != nil {
		m.log.Warn("failed to notify the service manager", "state", lines[0], "err", err)
	}
}

// status sends the server's current activity to the service manager. serving indicates that startup
// is complete.
func (m serviceManager) status(serving bool, text string) {
	lines := []string{"STATUS=" + strings.Join(strings.Fields(text), " ")}
	if serving {
		lines = append([]string{daemon.SdNotifyReady}, lines...)
	}
	m.notify(lines...)
}

// reloading reports that the running daemon is being replaced.
func (m serviceManager) reloading() {
	m.notify(daemon.SdNotifyReloading, strings.TrimSpace(daemon.SdNotifyMonotonicUsec()), "STATUS=restarting the daemon")
}

func (m serviceManager) stopping() {
	m.notify(daemon.SdNotifyStopping, "STATUS=migrating or shutting down machines")
}
