//go:build !lag

package catalog

// Lags reports whether this build deliberately delays its views. See lag.go.
const Lags = false

type lag struct{}

func (*lag) wait() {}
