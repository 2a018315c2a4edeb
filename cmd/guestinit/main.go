// Command guestinit is the first process of a machine that runs a program's image: see
// guestinit.Run. Argon has it within itself, and puts it on such machines' disks.
package main

import "github.com/argon-cluster/argon/internal/image/guestinit"

func main() { guestinit.Run() }
