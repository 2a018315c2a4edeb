package cliflag

import (
	"github.com/spf13/cobra"
)

const ProtectionFlag = "deletion-protection"

// AddProtection adds --deletion-protection to a command that creates a record.
func AddProtection(cmd *cobra.Command, protect *bool) {
	cmd.Flags().BoolVar(protect, ProtectionFlag, false, "refuse removal until protection is disabled")
}

// AddProtectionChange adds --deletion-protection to a command that changes a record.
func AddProtectionChange(cmd *cobra.Command) {
	cmd.Flags().Bool(ProtectionFlag, false, "refuse removal; --deletion-protection=false allows it again")
}

// ProtectionChange returns the value of --deletion-protection, or nil if it was not given.
func ProtectionChange(cmd *cobra.Command) *bool {
	protect, err := cmd.Flags().GetBool(ProtectionFlag)
	if err != nil || !cmd.Flags().Changed(ProtectionFlag) {
		return nil
	}
	return &protect
}
