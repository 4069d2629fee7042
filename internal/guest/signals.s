#include "textflag.h"

TEXT empty<>(SB), NOSPLIT|NOFRAME, $0-0
	RET

DATA ·emptyHandler(SB)/8, $empty<>(SB)
GLOBL ·emptyHandler(SB), RODATA, $8
