// Package seed builds the cloud-init NoCloud seed disk that a guest reads at first boot.
//
// It validates the user's input and generates the disk's files and the disk itself. The agent
// decides where the disk is stored and when it is built.
package seed

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"sigs.k8s.io/yaml"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/parselimit"
)

const (
	// MaxBytes limits the total size of a machine's cloud-init input. The input is part of the
	// machine's record, which every server keeps in memory.
	MaxBytes = 64 << 10
	maxKeys  = 100
)

// ErrInvalid indicates an invalid cloud-init configuration.
var ErrInvalid = errors.New("invalid cloud-init configuration")

type invalidError struct{ text string }

func (e *invalidError) Error() string        { return e.text }
func (e *invalidError) Is(target error) bool { return target == ErrInvalid }

func invalidf(format string, args ...any) error { return &invalidError{fmt.Sprintf(format, args...)} }

var (
	validUserRE = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
	validHashRE = regexp.MustCompile(`^\$[0-9a-z]+\$[!-9;-~]+$`)
)

// Check returns ErrInvalid for input that is too large, or that cloud-init would silently reject or
// ignore.
func Check(b *argonv1.CloudInit) error {
	if n := Size(b); n > MaxBytes {
		return invalidf("cloud-init data has %d bytes, but at most %d are allowed: load the rest with #include", n, MaxBytes)
	}
	if b.GetUser() != "" && !validUserRE.MatchString(b.GetUser()) {
		return invalidf("invalid user %q: use 1 to 32 of a-z, 0-9, '_' and '-', starting with a letter", b.GetUser())
	}
	if h := b.GetPasswordHash(); h != "" && !validHashRE.MatchString(h) {
		return invalidf("invalid password hash: generate one with `openssl passwd -6`")
	}
	if len(b.GetSshKeys()) > maxKeys {
		return invalidf("too many SSH keys: %d (at most %d)", len(b.GetSshKeys()), maxKeys)
	}
	for _, k := range b.GetSshKeys() {
		if err := checkKey(k); err != nil {
			return err
		}
	}
	if err := checkYAML("user data", b.GetUserData(), "#cloud-config"); err != nil {
		return err
	}
	return checkYAML("network configuration", b.GetNetworkConfig(), "")
}

// Size returns the number of bytes that count against MaxBytes.
func Size(b *argonv1.CloudInit) int {
	n := len(b.GetUser()) + len(b.GetPasswordHash()) + len(b.GetUserData()) + len(b.GetNetworkConfig())
	for _, k := range b.GetSshKeys() {
		n += len(k)
	}
	return n
}

// checkKey validates a line in authorized_keys format: options, type, key and comment.
func checkKey(line string) error {
	short := line[:min(len(line), 40)]
	if strings.ContainsAny(line, "\r\n\x00") {
		return invalidf("SSH key %q has more than one line", short)
	}
	if strings.Contains(line, "PRIVATE KEY") {
		return invalidf("got a private SSH key: use the public key, whose file name ends in .pub")
	}
	fields := strings.Fields(line)
	for i := range len(fields) - 1 {
		raw, err := base64.StdEncoding.DecodeString(fields[i+1])
		if err != nil || len(raw) < 4 {
			continue
		}
		// The key blob starts with its type.
		n := int(binary.BigEndian.Uint32(raw))
		if n == len(fields[i]) && len(raw) > 4+n && string(raw[4:4+n]) == fields[i] {
			return nil
		}
	}
	return invalidf("invalid public SSH key %q: pass a line such as \"ssh-ed25519 AAAA... name\" or the key's file", short)
}

// checkYAML catches syntax errors that would otherwise appear only in a log inside the guest. The
// mark argument is the prefix that identifies YAML data. Data without that prefix is not checked.
func checkYAML(what string, data []byte, mark string) error {
	if len(data) == 0 || !bytes.HasPrefix(data, []byte(mark)) {
		return nil
	}
	var v map[string]any
	if err := parselimit.UnmarshalYAML(data, &v); err != nil {
		line, _, _ := strings.Cut(err.Error(), "\n")
		return invalidf("parse %s: %s", what, strings.TrimPrefix(line, "error converting YAML to JSON: "))
	}
	return nil
}

// SetsMounts reports whether user data is a cloud-config document with a "mounts" key. That key
// replaces the mounts that are passed to Files.
func SetsMounts(userData []byte) bool {
	var config map[string]any
	return bytes.HasPrefix(userData, []byte("#cloud-config")) &&
		parselimit.UnmarshalYAML(userData, &config) == nil && config["mounts"] != nil
}

// File is a file on the seed disk.
type File struct {
	Name string
	Data []byte
}

// Files returns the files of a machine's seed disk. The result is the same on every server. Each
// element of mounts holds the fields of an fstab(5) entry that cloud-init adds and mounts.
func Files(m *catalogv1.Machine, mounts ...[]string) ([]File, error) {
	b := m.GetSpec().GetCloudInit()
	meta, err := yaml.Marshal(map[string]any{
		"instance-id":    fmt.Sprintf("%s-%d", record.OriginalID(m), b.GetRevision()),
		"local-hostname": m.GetMeta().GetName(),
	})
	if err != nil {
		return nil, fmt.Errorf("encode meta-data: %w", err)
	}
	config, err := cloudConfig(b, mounts)
	if err != nil {
		return nil, err
	}
	files := []File{{"meta-data", meta}}
	if user := b.GetUserData(); len(user) > 0 {
		// User data overrides vendor data.
		files = append(files, File{"user-data", user}, File{"vendor-data", config})
	} else {
		files = append(files, File{"user-data", config})
	}
	if n := b.GetNetworkConfig(); len(n) > 0 {
		files = append(files, File{"network-config", n})
	}
	return files, nil
}

// cloudConfig converts the fields of b to a cloud-config document.
func cloudConfig(b *argonv1.CloudInit, mounts [][]string) ([]byte, error) {
	config := map[string]any{}
	if len(mounts) > 0 {
		config["mounts"] = mounts
	}
	user := map[string]any{}
	if name := b.GetUser(); name != "" {
		user["name"] = name
		if name == "root" {
			config["disable_root"] = false
		}
	}
	if hash := b.GetPasswordHash(); hash != "" {
		user["hashed_passwd"], user["lock_passwd"] = hash, false
	}
	if len(user) > 0 {
		config["user"] = user // unset fields keep the image's defaults
	}
	if keys := b.GetSshKeys(); len(keys) > 0 {
		config["ssh_authorized_keys"] = keys
	}
	body, err := yaml.Marshal(config)
	if err != nil {
		return nil, fmt.Errorf("encode user-data: %w", err)
	}
	return append([]byte("#cloud-config\n"), body...), nil
}
