package bootcheck

import (
	"context"
	"io"
	"regexp"
	"slices"
	"strings"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
)

// xenBootFiles maps a directory to the file that Debian's PV GRUB looks for in it: a configuration,
// or the guest's own boot loader.
var xenBootFiles = map[string]string{"grub": "grub.cfg", "xen": "pvboot-x86_64.elf"}

// kernelName matches the file name of a Linux kernel. A plain "vmlinuz" is usually a link to one.
var kernelName = regexp.MustCompile(`^(vmlinuz-|vmlinux|bzImage)`)

// InspectForXen looks for reasons why PV GRUB cannot boot a disk. It does not interpret the GRUB
// configuration, so a disk without findings may still fail to boot. It has the same requirements as
// Inspect.
func (c Checker) InspectForXen(ctx context.Context, disk *io.SectionReader) (*peerv1.CheckXenBootResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var found *peerv1.CheckXenBootResponse
	err := c.withFileSystems(ctx, []*io.SectionReader{disk}, func(systems []dir) { found = inspectForXen(ctx, systems) })
	return found, err
}

func inspectForXen(ctx context.Context, systems []dir) *peerv1.CheckXenBootResponse {
	var hasConfig, hasKernel, pv, pvh bool
	for _, root := range systems {
		for _, boot := range []dir{root, root.in("boot")} {
			for _, name := range boot.names() {
				switch _, version, _ := strings.Cut(name, "-"); {
				case ctx.Err() != nil:
					return nil
				case xenBootFiles[name] != "":
					hasConfig = hasConfig || slices.Contains(boot.in(name).names(), xenBootFiles[name])
				case kernelName.MatchString(name):
					config := boot.text("config-" + version)
					hasKernel, pv, pvh = true, pv || mayHaveXenOption(config, "PV"), pvh || mayHaveXenOption(config, "PVH")
				}
			}
		}
	}
	return &peerv1.CheckXenBootResponse{LacksGrubConfig: !hasConfig, LacksPvKernel: hasKernel && !pv, LacksPvhKernel: hasKernel && !pvh}
}

// mayHaveXenOption reports whether a kernel configuration is unknown or allows CONFIG_XEN_<option>.
// Old kernels support PV without having an option for it.
func mayHaveXenOption(config, option string) bool {
	return config == "" || strings.Contains(config, "CONFIG_XEN=y") && !strings.Contains(config, "# CONFIG_XEN_"+option+" is not set")
}
