package devicepools

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// maxSpecBytes limits the encoded size of a pool's definition.
const maxSpecBytes = 64 << 10

var (
	deviceID   = regexp.MustCompile(`^[0-9a-f]{4}:[0-9a-f]{4}$`)
	pciAddress = regexp.MustCompile(`^[0-9a-f]{4,8}:[0-9a-f]{2}:[0-9a-f]{2}\.[0-7]$`)
	usbPort    = regexp.MustCompile(`^\d+-\d+(\.\d+)*$`)
)

// check validates a new or changed pool. old is nil for a new pool.
func check(st *catalog.State, txn *catalog.Txn, old, pool *argonv1.DevicePool) error {
	if err := checkSpec(pool.GetSpec()); err != nil {
		return resource.Invalidf("device pool %s: %w", pool.GetMeta().GetName(), err)
	}
	for _, at := range pool.GetSpec().GetLocations() {
		server, _, _ := strings.Cut(at, "/")
		if _, ok := resource.ByName(&st.Servers, server); !ok && !slices.Contains(old.GetSpec().GetLocations(), at) {
			return resource.NotFound(catalog.KindServer, server)
		}
	}
	for _, name := range pool.GetSpec().GetProjects() {
		if name == record.DefaultProject || slices.Contains(old.GetSpec().GetProjects(), name) {
			continue
		}
		project, ok := resource.ByName(&st.Projects, name)
		if !ok {
			return resource.NotFound(catalog.KindProject, name)
		}
		txn.Touch(proto.CloneOf(project)) // A concurrent removal of the project must see the grant.
	}
	return nil
}

func checkSpec(s *argonv1.DevicePoolSpec) error {
	switch {
	case (len(s.GetPciIds()) == 0) == (len(s.GetUsbIds()) == 0):
		return errors.New("specify either PCI IDs or USB IDs")
	case proto.Size(s) > maxSpecBytes:
		return fmt.Errorf("the definition is larger than %d bytes", maxSpecBytes)
	}
	for _, id := range slices.Concat(s.GetPciIds(), s.GetUsbIds()) {
		if !deviceID.MatchString(id) {
			return fmt.Errorf("invalid device ID %.40q (want VENDOR:PRODUCT in lower-case hex, such as 10de:2204)", id)
		}
	}
	pattern, example := pciAddress, "0000:01:00.0"
	if len(s.GetUsbIds()) > 0 {
		pattern, example = usbPort, "1-2.3"
	}
	for _, at := range s.GetLocations() {
		if _, address, has := strings.Cut(at, "/"); has && !pattern.MatchString(address) {
			return fmt.Errorf("invalid location %.80q (want SERVER or SERVER/ADDRESS, such as s1/%s)", at, example)
		}
	}
	return nil
}

// CheckStored validates a stored device pool.
func CheckStored(pool *argonv1.DevicePool) error { return checkSpec(pool.GetSpec()) }
