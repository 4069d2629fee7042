#!/bin/bash
sed -i 's/== 0/& and (year % 100 != 0 or year % 400 == 0)/' /app/leap.py
