// Package luks manages LUKS2 volumes by running cryptsetup. It contains no cryptography, and does not store keys.
package luks

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"
)

const (
	// HeaderBytes is the space that LUKS2 takes from a device.
	HeaderBytes = 16 << 20
	// signatureBytes covers both copies of a LUKS2 header, and the places where blkid accepts short signatures.
	signatureBytes = 1 << 20
	// timeout bounds one run of a tool.
	timeout = 2 * time.Minute
	// wrongKeyStatus is the exit status of cryptsetup for a passphrase that opens no key slot.
	wrongKeyStatus = 2
	mappingPrefix  = "argon-"
)

// Label specifies the purpose of a volume. It is stored in the header.
type Label string

// These are the labels of the volumes whose keys the cluster and the TPM hold.
const (
	DiskLabel Label = "argon"
	DataLabel Label = "argon-data"
)

var (
	// ErrWrongKey means that no passphrase of a key unlocks the volume.
	ErrWrongKey = errors.New("the key does not unlock the device")
	// ErrNoKey means that a KeyStore does not have the key.
	ErrNoKey = errors.New("the cluster has no key for this disk on this server")
	// ErrNotFound means that no device has the volume.
	ErrNotFound = errors.New("the encrypted device is missing")
)

// KeyStore holds the keys of a server's volumes.
type KeyStore interface {
	// Key returns a volume's key, or ErrNoKey.
	Key(context.Context, Volume) (Key, error)
	// Destroy deletes a volume's key. A missing key is not an error.
	Destroy(context.Context, Volume) error
}

// Key is a list of passphrases, one per line, newest first. It has several only while it is being replaced.
type Key string

// NewKey returns a random passphrase of 260 bits that can be typed.
func NewKey() Key {
	groups := slices.Collect(slices.Chunk([]byte(strings.ToLower(rand.Text()+rand.Text())), 4))
	return Key(bytes.Join(groups, []byte("-")))
}

// Or returns a key with the passphrases of k, followed by those of older.
func (k Key) Or(older Key) Key {
	return Key(strings.Join(slices.Concat(k.Passphrases(), older.Passphrases()), "\n"))
}

// Newest returns the first passphrase.
func (k Key) Newest() Key { return Key(cmp.Or(k.Passphrases()...)) }

// Passphrases returns the passphrases, newest first.
func (k Key) Passphrases() []string { return strings.Fields(string(k)) }

// Volume is the UUID of a LUKS2 volume.
type Volume string

// NewVolume returns a new UUID.
func NewVolume() Volume { return Volume(uuid.NewString()) }

// Mapping returns the volume's name in the device mapper.
func (v Volume) Mapping() string { return mappingPrefix + string(v) }

// Path returns the device that has the plaintext while the volume is open.
func (v Volume) Path() string { return "/dev/mapper/" + v.Mapping() }

// IsOpen reports whether Path exists.
func (v Volume) IsOpen() bool {
	_, err := os.Stat(v.Path())
	return err == nil
}

// OpenedAt is the inverse of Path. It returns "" for other paths.
func OpenedAt(path string) Volume {
	if id, ok := strings.CutPrefix(path, Volume("").Path()); ok && uuid.Validate(id) == nil {
		return Volume(id)
	}
	return ""
}

// CheckSupported returns an error if this host lacks cryptsetup or the device mapper.
func CheckSupported() error {
	if control, err := os.Open("/dev/mapper/control"); err == nil { // Opening the node loads the module.
		_ = control.Close()
	} else if _, err := os.Stat("/sys/class/misc/device-mapper"); err != nil {
		return errors.New("encryption needs the kernel's device mapper: load the module dm_crypt")
	}
	return checkInstalled()
}

func checkInstalled() error {
	if _, err := exec.LookPath("cryptsetup"); err != nil {
		return errors.New("cryptsetup not found: install cryptsetup-bin")
	}
	return nil
}

// Probe returns the volume on a device, or "" if there is none with this label.
func Probe(ctx context.Context, device string, label Label) Volume {
	out, _ := run(ctx, "blkid", []string{"--probe", "--output", "export", "--", device}) // It fails for an empty device.
	lines := strings.Split(out, "\n")
	for _, line := range lines {
		id, ok := strings.CutPrefix(line, "UUID=")
		if ok && uuid.Validate(id) == nil && slices.Contains(lines, "TYPE=crypto_LUKS") && slices.Contains(lines, "LABEL="+string(label)) {
			return Volume(id)
		}
	}
	return ""
}

// Find returns the device that has the volume, or ErrNotFound.
func (v Volume) Find(ctx context.Context) (device string, err error) {
	device, err = run(ctx, "findfs", []string{"UUID=" + string(v)})
	if exitStatus(err) == 1 {
		return "", ErrNotFound
	}
	return device, err
}

// cheapKDF selects the least key stretching, which adds nothing to a random passphrase. The default takes seconds, and
// a GiB of memory that the guests may be using.
func cheapKDF(args ...string) []string {
	return append(args, "--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000")
}

// Create formats a device and opens the volume, which then looks like an empty device. It destroys the device's data.
func (v Volume) Create(ctx context.Context, device string, label Label, key Key) error {
	err := v.format(ctx, device, label, key)
	if err != nil {
		return err
	}
	if err = v.Open(ctx, device, key); err == nil {
		err = zeroSignatures(v.Path())
	}
	if err != nil {
		return errors.Join(err, v.Destroy(ctx, device))
	}
	return nil
}

func (v Volume) format(ctx context.Context, device string, label Label, key Key) error {
	args := cheapKDF("luksFormat", device, "--type", "luks2", "--uuid", string(v), "--label", string(label))
	return cryptsetup(ctx, args, string(key.Newest()))
}

// Open unlocks the volume on a device. It checks the key even if the volume is already open.
func (v Volume) Open(ctx context.Context, device string, key Key) error {
	passphrase, err := key.match(ctx, device)
	if err != nil || v.IsOpen() {
		return err
	}
	return cryptsetup(ctx, []string{"open", "--type", "luks2", device, v.Mapping()}, passphrase)
}

// Unlock finds and opens the volume, unless it is open. It asks for the key only if the device is present.
func (v Volume) Unlock(ctx context.Context, keys KeyStore) error {
	if v.IsOpen() {
		return nil
	}
	device, err := v.Find(ctx)
	if err != nil {
		return err
	}
	key, err := keys.Key(ctx, v)
	if err != nil {
		return err
	}
	return v.Open(ctx, device, key)
}

// match returns the first passphrase that unlocks a device, or ErrWrongKey.
func (k Key) match(ctx context.Context, device string) (string, error) {
	for _, passphrase := range k.Passphrases() {
		if err := cryptsetup(ctx, []string{"open", "--test-passphrase", device}, passphrase); !errors.Is(err, ErrWrongKey) {
			return passphrase, err
		}
	}
	return "", ErrWrongKey
}

// Close locks the volume. If it is in use, the kernel does so when the last user is done.
func (v Volume) Close(ctx context.Context) error {
	if !v.IsOpen() || cryptsetup(ctx, []string{"close", v.Mapping()}) == nil {
		return nil
	}
	return cryptsetup(ctx, []string{"close", "--deferred", v.Mapping()})
}

// Rekey makes the newest passphrase of a key the only one of them that unlocks a device. One of them must do so already.
// It can be repeated after an interruption. The data is not encrypted again.
func Rekey(ctx context.Context, device string, key Key) error {
	newest := string(key.Newest())
	current, err := key.match(ctx, device)
	if err == nil && current != newest {
		err = cryptsetup(ctx, cheapKDF("luksAddKey", device, secretPath(1)), current, newest)
	}
	if err != nil {
		return err
	}
	for _, old := range key.Passphrases() {
		for old != newest { // Concurrent calls can have added a passphrase twice.
			if err := cryptsetup(ctx, []string{"luksRemoveKey", device}, old); errors.Is(err, ErrWrongKey) {
				break
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}

// Destroy closes the volume and erases its key slots, after which no key can read the data. The device then looks empty.
func (v Volume) Destroy(ctx context.Context, device string) error {
	if id, err := run(ctx, "cryptsetup", []string{"luksUUID", device}); err != nil || id != string(v) {
		return cmp.Or(err, ErrNotFound)
	}
	if err := v.Close(ctx); err != nil {
		return err
	}
	if err := cryptsetup(ctx, []string{"erase", device}); err != nil {
		return err
	}
	return zeroSignatures(device)
}

// Erase finds and destroys the volume. A missing volume is not an error.
func (v Volume) Erase(ctx context.Context) error {
	device, err := v.Find(ctx)
	switch {
	case errors.Is(err, ErrNotFound):
		return v.Close(ctx)
	case err != nil:
		return err
	}
	return v.Destroy(ctx, device)
}

func zeroSignatures(device string) error {
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, signatureBytes))
	return errors.Join(err, f.Sync(), f.Close())
}

// Encrypts reports whether all data of a block device passes through LUKS. dir is the device's directory in sysfs.
func Encrypts(dir string) bool {
	if id, _ := os.ReadFile(filepath.Join(dir, "dm", "uuid")); bytes.HasPrefix(id, []byte("CRYPT-LUKS")) {
		return true
	}
	below, _ := filepath.Glob(filepath.Join(dir, "slaves", "*"))
	return len(below) > 0 && !slices.ContainsFunc(below, func(dir string) bool { return !Encrypts(dir) })
}

// cryptsetup passes the first passphrase, if any, as the key file.
func cryptsetup(ctx context.Context, args []string, passphrases ...string) error {
	if err := checkInstalled(); err != nil {
		return err
	}
	args = append(args, "--batch-mode", "--disable-external-tokens")
	if len(passphrases) > 0 {
		args = append(args, "--key-file", secretPath(0))
	}
	_, err := run(ctx, "cryptsetup", args, passphrases...)
	if exitStatus(err) == wrongKeyStatus && len(passphrases) > 0 {
		return ErrWrongKey
	}
	return err
}

// secretPath returns the file from which a tool reads one of the secrets that were passed to run.
func secretPath(i int) string { return fmt.Sprint("/proc/self/fd/", 3+i) }

// run returns a tool's output. It passes secrets as files in memory, so that they are in no command line and on no disk.
func run(ctx context.Context, tool string, args []string, secrets ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, tool, args...)
	cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
	for _, secret := range secrets {
		fd, err := unix.MemfdCreate("key", unix.MFD_CLOEXEC)
		if err != nil {
			return "", fmt.Errorf("pass a key to %s: %w", tool, err)
		}
		f := os.NewFile(uintptr(fd), "key")
		defer f.Close()
		if _, err := f.WriteString(secret); err != nil {
			return "", fmt.Errorf("pass a key to %s: %w", tool, err)
		}
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %s (%w)", tool, args[0], strings.Join(strings.Fields(stderr.String()), " "), err)
	}
	return strings.TrimSpace(string(out)), nil
}

func exitStatus(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return 0
}
