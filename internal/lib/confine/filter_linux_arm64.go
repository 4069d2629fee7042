package confine

import "golang.org/x/sys/unix"

const auditArch = unix.AUDIT_ARCH_AARCH64

func archRuntime() []uint32 { return nil }

func archFileTool() []uint32 { return nil }
