package record

import (
	"fmt"
	"iter"
	"regexp"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file chooses the version of QEMU's PC machine type. Every QEMU that has a version provides the same virtual
// hardware for it.

const versionPattern = `(\d{1,2}\.\d{1,2})`

var (
	machineVersion       = regexp.MustCompile(`^` + versionPattern + `$`)
	versionedMachineType = regexp.MustCompile(`^pc-(?:i440fx|q35)-` + versionPattern + `$`)
)

// MachineVersion returns the version of a machine type such as "pc-q35-10.0". It returns "" for the types of other
// architectures, and for types specific to a distribution.
func MachineVersion(machineType string) string {
	if match := versionedMachineType.FindStringSubmatch(machineType); match != nil {
		return match[1]
	}
	return ""
}

// VersionRank orders the results of MachineVersion from old to new.
func VersionRank(version string) int {
	var major, minor int
	_, _ = fmt.Sscanf(version, "%d.%d", &major, &minor)
	return major*100 + minor
}

// OldestQEMU is the oldest supported release. A server that reports an older one does not hold back the others.
const OldestQEMU = "7.2"

// CommonMachineVersion returns the given server's newest version that is not too new for any compute server, or "" if
// there is none. It ignores the servers whose versions are unknown.
func CommonMachineVersion(on *argonv1.Server, servers iter.Seq[*argonv1.Server]) string {
	shared := slices.Clone(on.GetQemu().GetMachineVersions())
	for s := range servers {
		if versions := s.GetQemu().GetMachineVersions(); len(versions) > 0 && HasRole(s, RoleCompute) {
			limit := max(VersionRank(versions[0]), VersionRank(OldestQEMU))
			shared = slices.DeleteFunc(shared, func(v string) bool { return VersionRank(v) > limit })
		}
	}
	if len(shared) == 0 {
		return ""
	}
	return shared[0]
}

// IsSupportedVersion reports whether text is a machine version that is not older than OldestQEMU.
func IsSupportedVersion(text string) bool {
	return machineVersion.MatchString(text) && VersionRank(text) >= VersionRank(OldestQEMU)
}

// CanPin reports whether a server may pin a machine to a version. The version must not prevent a failover: another
// compute server has it, or none is known to lack it.
func CanPin(version, serverID string, servers iter.Seq[*argonv1.Server]) bool {
	if !IsSupportedVersion(version) {
		return false
	}
	lacking := false
	for s := range servers {
		if s.GetMeta().GetId() == serverID || !HasRole(s, RoleCompute) || len(s.GetQemu().GetMachineVersions()) == 0 {
			continue
		}
		if lacking = MachineVersionFits(version, s) != nil; !lacking {
			break
		}
	}
	return !lacking
}

// MachineVersionFits returns an error if a server's QEMU is known to lack a version. Every server fits "".
func MachineVersionFits(version string, s *argonv1.Server) error {
	if has := s.GetQemu().GetMachineVersions(); version != "" && len(has) > 0 && !slices.Contains(has, version) {
		return fmt.Errorf("the server's QEMU lacks version %s of the machine type, and has %s to %s",
			version, has[len(has)-1], has[0])
	}
	return nil
}
