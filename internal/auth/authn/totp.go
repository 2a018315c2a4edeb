package authn

import (
	"bytes"
	"fmt"
	"image/png"
	"strings"
	"time"

	"github.com/pquerna/otp/hotp"
	"github.com/pquerna/otp/totp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	totpStepSeconds = 30
	// minTOTPSecret is the length of 128 bits in base32, the minimum of RFC 4226, section 4.
	minTOTPSecret = 26
	qrPixels      = 240
)

// NewTOTP generates a TOTP secret, with the URI and the QR code that enroll it in an authenticator.
func NewTOTP(cluster, user string) (*argonv1.BeginTotpResponse, error) {
	key, err := totp.Generate(totp.GenerateOpts{Issuer: "Argon " + cluster, AccountName: user, Period: totpStepSeconds})
	if err != nil {
		return nil, fmt.Errorf("generate TOTP secret: %w", err)
	}
	var qr bytes.Buffer
	picture, err := key.Image(qrPixels, qrPixels)
	if err == nil {
		err = png.Encode(&qr, picture)
	}
	if err != nil {
		return nil, fmt.Errorf("draw QR code: %w", err)
	}
	return &argonv1.BeginTotpResponse{Secret: key.Secret(), Uri: key.URL(), QrPng: qr.Bytes()}, nil
}

// VerifyTOTP returns the time step for which a code is valid (RFC 6238). It tolerates one step of
// clock skew, and rejects steps up to lastStep so that no code works twice.
func VerifyTOTP(secret, code string, lastStep int64, now time.Time) (step int64, ok bool) {
	current := now.Unix() / totpStepSeconds
	for step := max(current-1, lastStep+1); step <= current+1 && len(secret) >= minTOTPSecret; step++ {
		if hotp.Validate(strings.ReplaceAll(code, " ", ""), uint64(step), secret) {
			return step, true
		}
	}
	return 0, false
}
