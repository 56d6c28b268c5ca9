/* Drops the library's destructors. Those of aws-lc make every later use of randomness abort the process, and a program may still sign
 * while it exits: on another thread, or in another library's destructor. */
SECTIONS { /DISCARD/ : { *(.fini_array .fini_array.*) } } INSERT AFTER .text;
