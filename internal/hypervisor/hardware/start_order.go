package hardware

import (
	"time"
)

// These are the limits of MachineSpec.start_order and MachineSpec.start_delay.
const (
	MaxStartOrder = 10000
	MaxStartDelay = time.Hour
)
