#include "textflag.h"

// func forkSigner() (pid int)
TEXT ·forkSigner(SB), NOSPLIT|NOFRAME, $0-8
	MOVD $17, R0 // SIGCHLD
	MOVD ZR, R1
	MOVD ZR, R2
	MOVD ZR, R3
	MOVD ZR, R4
	MOVD $220, R8 // clone
	SVC
	CBZ  R0, child
	MOVD R0, pid+0(FP)
	RET

child:
	MOVD R30, R9
	HINT $25 // paciasp
	MOVD $54, R0 // PR_PAC_RESET_KEYS
	MOVD $167, R8 // prctl
	SVC
	HINT $29 // autiasp
	CMP  R30, R9
	CSET NE, R0
	MOVD $94, R8 // exit_group
	SVC
	RET
