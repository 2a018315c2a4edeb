// Command guestinit is the init process of a machine that boots an app image; see guestinit.Run. It
// is embedded in the argon binary, which installs it on the disks of such machines.
package main

import "github.com/argon-cluster/argon/internal/image/guestinit"

func main() { guestinit.Run() }
