package luks

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
)

// EnrollTPM lets this host's TPM unlock a device while the Secure Boot state (PCR 7) stays the same. It replaces any
// earlier enrollment. It needs systemd 252.
func EnrollTPM(ctx context.Context, device string, key Key) error {
	passphrase, err := key.match(ctx, device)
	if err != nil {
		return err
	}
	// A separate call, because systemd keeps a slot with the same PCR values even if another TPM has made it.
	if _, err := run(ctx, "systemd-cryptenroll", []string{"--wipe-slot=tpm2", device}); err != nil {
		return err
	}
	args := []string{"--tpm2-device=auto", "--tpm2-pcrs=7", "--unlock-key-file=" + secretPath(0), device}
	_, err = run(ctx, "systemd-cryptenroll", args, passphrase)
	return err
}

// LockedFile is the name of a file in a mount point that is visible while the encrypted file system is not mounted.
// It contains the error message.
const LockedFile = "LOCKED"

// CheckMounted returns an error if a directory has a LockedFile.
func CheckMounted(dir string) error {
	if text, err := os.ReadFile(filepath.Join(dir, LockedFile)); err == nil {
		return errors.New(strings.TrimSpace(string(text)))
	}
	return nil
}
