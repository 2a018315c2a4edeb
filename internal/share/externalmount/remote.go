package externalmount

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/share"
)

// dialTimeout bounds the probe of one address.
const dialTimeout = 5 * time.Second

// mountRemote mounts an NFS export or an SMB share on the directory dir.
func mountRemote(ctx context.Context, e share.External, readOnly bool, dir string, network *os.File) error {
	// All mounts in a network namespace share one NFS client, which takes its identity from the host name.
	if err := unix.Sethostname([]byte(e.ClientName)); err != nil {
		return fmt.Errorf("set the client's host name: %w", err)
	}
	var tree int
	err := nsenter.Do(network, func() error {
		address, err := reachableAddress(ctx, e)
		if err != nil {
			return err
		}
		tree, err = negotiate(e, parameters(e, address, readOnly))
		return err
	})
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	return moveMount(tree, dir)
}

// reachableAddress returns the first address that accepts a connection. The kernel would retry for minutes.
func reachableAddress(ctx context.Context, e share.External) (netip.Addr, error) {
	port, _ := e.Option("port")
	if port == "" || port == "0" {
		port = map[share.Protocol]string{share.NFS: strconv.Itoa(share.Port), share.SMB: "445"}[e.Protocol]
	}
	err := errors.New("it has no address")
	for _, address := range e.Addresses {
		var conn net.Conn
		address = address.Unmap()
		dialer := net.Dialer{Timeout: dialTimeout}
		if conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(address.String(), port)); err == nil {
			return address, conn.Close()
		}
	}
	return netip.Addr{}, fmt.Errorf("the file server is unreachable: %w", err)
}

// parameters returns the parameters of the file system. The mount shares no superblock with others, because aborting
// its requests would otherwise fail theirs too.
func parameters(e share.External, address netip.Addr, readOnly bool) []string {
	list := []string{"source=" + e.Source, "addr=" + address.String()}
	switch {
	case e.Protocol == share.NFS:
		list = append(list, "nosharecache")
	case e.Username == "":
		list = append(list, "nosharesock", "username=guest")
	default:
		list = append(list, "nosharesock", "username="+e.Username)
	}
	if e.Password != "" {
		list = append(list, "password="+e.Password)
	}
	if readOnly {
		list = append(list, "ro")
	}
	return append(list, e.Options...)
}

// negotiate returns a detached mount. Like mount.nfs, it tries the versions of NFS from the newest to the oldest. It
// omits 4.2, over which some servers return zeros instead of data; see fileserver.minorVersions.
func negotiate(e share.External, parameters []string) (tree int, err error) {
	named, _ := e.Option("vers", "nfsvers")
	versions := map[string][]string{"": {"4.1", "4.0", "3"}, "4": {"4.1", "4.0"}}[named]
	if _, hasMinor := e.Option("minorversion"); e.Protocol != share.NFS || hasMinor || versions == nil {
		return create(e.Protocol, parameters)
	}
	var refusal error
	for _, version := range versions {
		tree, err = create(e.Protocol, append(slices.Clone(parameters), "vers="+version))
		switch {
		case err == nil:
			return tree, nil
		case errors.Is(err, unix.ENOENT), errors.Is(err, unix.EPERM): // An export may exist only in version 3.
			refusal = err
		case !errors.Is(err, unix.EPROTONOSUPPORT):
			return 0, cmp.Or(refusal, err)
		}
	}
	return 0, cmp.Or(refusal, err)
}

// create returns a detached mount of a new file system; see fsopen(2).
func create(protocol share.Protocol, parameters []string) (int, error) {
	fd, err := unix.Fsopen(string(protocol), unix.FSOPEN_CLOEXEC)
	if errors.Is(err, unix.ENODEV) {
		return 0, fmt.Errorf("the server's kernel lacks the module %s", protocol)
	} else if err != nil {
		return 0, os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(fd)
	for _, p := range parameters {
		name, value, hasValue := strings.Cut(p, "=")
		if hasValue {
			err = unix.FsconfigSetString(fd, name, value)
		} else {
			err = unix.FsconfigSetFlag(fd, name)
		}
		if err != nil {
			return 0, fmt.Errorf("option %s: %w", name, withMessage(fd, err))
		}
	}
	if err := unix.FsconfigCreate(fd); err != nil {
		return 0, withMessage(fd, err)
	}
	tree, err := unix.Fsmount(fd, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV)
	return tree, os.NewSyscallError("fsmount", err)
}

// withMessage adds the first message that the kernel has logged in a file system context.
func withMessage(fd int, err error) error {
	text := make([]byte, 512)
	n, _ := unix.Read(fd, text) // This fails if there is no message.
	if n <= 0 {
		return err
	}
	_, message, _ := strings.Cut(string(text[:n]), " ") // The first word is the severity.
	return fmt.Errorf("%w (%s)", err, strings.TrimSpace(message))
}
