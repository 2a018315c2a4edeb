//go:build !lag

package catalog

// Lags reports whether this build holds its views back on purpose: see lag.go.
const Lags = false

type lag struct{}

func (*lag) wait() {}
