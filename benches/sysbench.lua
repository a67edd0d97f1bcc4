-- Runs the script of sysbench that SYSBENCH_SCRIPT names, at the pace of sysbench.py: a thread starts a transaction when it
-- has read a byte, and writes a zero byte after its commit. So the connections stay open between two slices.
require(os.getenv("SYSBENCH_SCRIPT"))

local transact, is_started = event, false

-- After a deadlock, sysbench calls this function again.
function event()
   if not is_started and not io.read(1) then
      os.exit(0)
   end
   is_started = true
   transact()
   is_started = false
   io.write("\0")
   io.flush()
end
