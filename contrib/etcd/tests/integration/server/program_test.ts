import { testProgram } from "../../../../../tests/support/cli/program_cases.ts";
import { PROGRAM } from "../../../server/program.ts";

testProgram(PROGRAM, "contrib/etcd");
