//go:build !amd64

package dirtypages

import "errors"

const syscallInstruction = ""

func injectSyscall(int, uint64, uint64) (int, error) { return 0, errors.ErrUnsupported }
