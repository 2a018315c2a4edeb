package compose

import (
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/tree"
)

// translatedKeys lists, by parent, the keys that the converter either translates or reports itself,
// including everything below them. Any other key gets a warning, so a key that a later version of
// the specification adds is never ignored silently. "[]" stands for the elements of a list.
var translatedKeys = map[string]string{
	"": "name",
	"services.*": `build cap_add cap_drop command configs container_name cpu_period cpu_quota cpu_shares cpus devices dns
		dns_opt dns_search domainname entrypoint env_file environment expose extends extra_hosts group_add hostname image
		init label_file labels links mac_address mem_limit mem_reservation network_mode pids_limit profiles pull_policy read_only
		restart scale secrets security_opt shm_size stdin_open stop_grace_period stop_signal sysctls tmpfs tty ulimits user
		volumes_from working_dir`,
	"services.*.depends_on.*":                  "condition required",
	"services.*.deploy":                        "labels mode replicas",
	"services.*.deploy.placement":              "constraints",
	"services.*.deploy.resources.limits":       "cpus memory pids",
	"services.*.deploy.resources.reservations": "memory",
	"services.*.deploy.restart_policy":         "condition max_attempts",
	"services.*.deploy.update_config":          "failure_action order",
	"services.*.healthcheck":                   "disable interval retries start_interval start_period test timeout",
	"services.*.networks.*":                    "aliases gw_priority ipv4_address ipv6_address mac_address priority use_service_name_alias",
	"services.*.ports.[]":                      "app_protocol host_ip mode name protocol published target",
	"services.*.storage_opt":                   "size",
	"services.*.volumes.[]":                    "consistency read_only source target type",
	"services.*.volumes.[].bind":               "create_host_path selinux",
	"services.*.volumes.[].tmpfs":              "mode size",
	"services.*.volumes.[].volume":             "nocopy subpath",
	"networks.*":                               "attachable driver enable_ipv4 enable_ipv6 external internal labels name",
	"networks.*.ipam.config.[]":                "subnet",
	"volumes.*":                                "driver driver_opts external labels name",
	"secrets.*":                                "environment external file labels name",
	"configs.*":                                "content environment external file labels name",
}

// ignoredKeys explains, for the common untranslated keys of a service, what Argon does instead.
var ignoredKeys = map[string]string{
	"cgroup":                             "every container has its own cgroup namespace",
	"deploy.resources.reservations.cpus": "containers share the server's CPUs",
	"deploy.update_config.parallelism":   "an update replaces a tenth of the instances at a time, and at least one",
	"develop":                            "Argon does not watch local files",
	"external_links":                     "all apps in a network are reachable by name",
	"gpus":                               "list the GPU's device nodes in devices instead",
	"ipc":                                "every container has its own IPC namespace",
	"logging":                            "Argon stores and rotates the logs itself",
	"memswap_limit":                      "only the memory limit applies",
	"pid":                                "every container has its own PID namespace",
	"platform":                           "the image's variant for the server's architecture is used",
	"privileged":                         "the container runs unprivileged: use cap_add and devices, or a virtual machine",
	"userns_mode":                        "every container has its own user namespace",
	"uts":                                "every container has its own UTS namespace",
}

// fatalKeys lists the untranslated keys of a service without which it cannot work as intended.
var fatalKeys = map[string]string{
	"pre_start":      "use a separate service with the dependency condition service_completed_successfully",
	"provider":       "Argon runs only containers",
	"runtime":        "all containers run with runc",
	"use_api_socket": "there is no Docker API: " + dockerAPIReplacements,
}

// findUnsupported returns a loader option that stores the keys that are not in translatedKeys.
func findUnsupported(found *[]loader.UnsupportedAttribute) func(*loader.Options) {
	check := &loader.UnsupportedAttributesCheck{Report: func(list []loader.UnsupportedAttribute) { *found = list }}
	for parent, keys := range translatedKeys {
		for key := range strings.FieldsSeq(keys) {
			path := tree.Path(parent).Next(key)
			check.Supported = append(check.Supported, path)
			// A pattern that detects nothing ends the search at this key.
			check.Patterns = append(check.Patterns, loader.UnsupportedAttributePattern{Path: path, Detect: func(any) bool { return false }})
		}
	}
	return func(l *loader.Options) { l.UnsupportedAttributesCheck = check }
}

func (c *converter) reportUnsupported(found []loader.UnsupportedAttribute) {
	for _, a := range found {
		key, inService := strings.ReplaceAll(a.Path.String(), ".[]", ""), ""
		if parts := a.Path.Parts(); parts[0] == "services" {
			if _, disabled := c.project.DisabledServices[tree.Path(parts[1]).String()]; disabled {
				continue
			}
			inService = strings.Join(parts[2:], ".")
		}
		switch {
		case a.Value == false, a.Value == "default", a.Value == "runc": // These values ask for what Argon does anyway.
		case fatalKeys[inService] != "":
			c.fail(key, "not supported: %s", fatalKeys[inService])
		case ignoredKeys[inService] != "":
			c.warn(key, "ignored: %s", ignoredKeys[inService])
		default:
			c.warn(key, "ignored: Argon has no equivalent")
		}
	}
}
