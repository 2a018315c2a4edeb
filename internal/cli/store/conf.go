package store

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
)

// option is one setting in a ceph.conf or a keyring.
type option struct{ section, name, value string }

// parseOptions parses Ceph's INI dialect, in which spaces, hyphens and underscores in names are
// equivalent. Errors do not quote the input, which may contain keys.
func parseOptions(text string) (options []option, err error) {
	section := "global"
	for i, line := range strings.Split(strings.ReplaceAll(text, "\\\n", ""), "\n") {
		if comment := strings.IndexAny(line, "#;"); comment >= 0 {
			line = line[:comment]
		}
		line = strings.TrimSpace(line)
		switch name, value, isOption := strings.Cut(line, "="); {
		case line == "":
		case isOption:
			name = strings.Join(strings.Fields(strings.ReplaceAll(name, "-", " ")), "_")
			options = append(options, option{section, name, strings.Trim(value, " \t\"'")})
		case strings.HasPrefix(line, "[") && strings.HasSuffix(line, "]"):
			section = strings.Trim(line, "[] ")
		default:
			return nil, fmt.Errorf("line %d is neither a section nor an option", i+1)
		}
	}
	return options, nil
}

// parseConf copies the monitors and the UUID from a ceph.conf, and warns about the other options that
// a client would read.
func parseConf(text string, to *argonv1.CephConnection) (warnings []string, err error) {
	options, err := parseOptions(text)
	if err != nil {
		return nil, err
	}
	var ignored []string
	for _, o := range options {
		switch general := o.section == "global" || o.section == "client"; {
		case general && o.name == "mon_host":
			to.Monitors = o.value
		case general && o.name == "fsid":
			to.Fsid = o.value
		case general || strings.HasPrefix(o.section, "client."):
			ignored = append(ignored, o.name)
		}
	}
	if to.GetMonitors() == "" {
		return nil, errors.New("mon_host is not set")
	}
	if len(ignored) > 0 {
		warnings = []string{
			"these options in ceph.conf are ignored: " + strings.Join(ignored, ", ") +
				"; set client options with `ceph config set`",
		}
	}
	return warnings, nil
}

func readKeyring(path, wanted string) (user, key string, err error) {
	text, err := cliflag.ReadSmallFile("--keyring", path)
	if err != nil {
		return "", "", err
	}
	if user, key, err = parseKeyring(string(text), wanted); err != nil {
		return "", "", fmt.Errorf("read keyring %s: %w", path, err)
	}
	return user, key, nil
}

// parseKeyring returns the key of the wanted user or, if wanted is empty, of the only user.
func parseKeyring(text, wanted string) (user, key string, err error) {
	options, err := parseOptions(text)
	if err != nil {
		return "", "", err
	}
	for _, o := range options {
		name, isClient := strings.CutPrefix(o.section, "client.")
		if !isClient || o.name != "key" || wanted != "" && wanted != name && wanted != o.section {
			continue
		}
		if user != "" {
			return "", "", errors.New("found several keys: choose one with --user")
		}
		user, key = name, o.value
	}
	if user == "" || key == "" {
		return "", "", fmt.Errorf("found no key for %s", cmp.Or(wanted, "any client"))
	}
	return user, key, nil
}
