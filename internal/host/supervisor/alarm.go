package supervisor

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// alarm is a timer that fires at an absolute CLOCK_BOOTTIME time. Go's timers pause while the host
// is suspended and would fire late. An alarm that expired during suspend fires as soon as the host
// resumes.
type alarm struct{ file *os.File }

func newAlarm() (*alarm, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("create timerfd: %w", err)
	}
	return &alarm{os.NewFile(uintptr(fd), "timerfd")}, nil
}

// set reschedules the alarm.
func (a *alarm) set(at time.Duration) error {
	conn, err := a.file.SyscallConn()
	if err != nil {
		return fmt.Errorf("set timerfd: %w", err)
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(at.Nanoseconds())}
	var serr error
	if err := conn.Control(func(fd uintptr) {
		serr = unix.TimerfdSettime(int(fd), unix.TFD_TIMER_ABSTIME, &spec, nil)
	}); err != nil {
		serr = err
	}
	if serr != nil {
		return fmt.Errorf("set timerfd: %w", serr)
	}
	return nil
}

// wait blocks until the alarm fires or is closed.
func (a *alarm) wait() error {
	var expirations [8]byte
	_, err := a.file.Read(expirations[:])
	return err
}

func (a *alarm) close() { _ = a.file.Close() }
