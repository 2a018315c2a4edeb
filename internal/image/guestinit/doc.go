// Package guestinit is the first process of a machine that runs a program's image.
//
// What lives here: all between the kernel and the program, in the machine: drivers, disks, network,
// and then starting the program, passing on the power button to it, and switching the machine off
// at its end. What must not: making its disk (image/bootdisk).
package guestinit
